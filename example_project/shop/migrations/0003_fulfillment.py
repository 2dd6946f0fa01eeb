from django.db import migrations, models

STATUSES = [
    ("placed", "Placed"),
    ("accepted", "Accepted"),
    ("shipped", "Shipped"),
    ("cancelled", "Cancelled"),
]


class Migration(migrations.Migration):
    dependencies = [("shop", "0002_assortment")]

    operations = [
        migrations.AddField("order", "run_id", models.CharField(blank=True, max_length=36)),
        migrations.AddField("payment", "is_refunded", models.BooleanField(default=False)),
        migrations.AlterField(
            "order", "status", models.CharField(choices=STATUSES, default="placed", max_length=10)
        ),
    ]
