from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("shop", "0003_fulfillment")]

    operations = [migrations.RenameField("handling", "delivery_count", "attempt")]
