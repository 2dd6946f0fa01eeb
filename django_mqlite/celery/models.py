"""The model of the app's table, for dumpdata and flush. `store` reads and writes its rows."""

from django.db import models


class Record(models.Model):
    """A result, a chord's progress, or another fact about Celery's tasks."""

    pk = models.CompositePrimaryKey("kind", "name", "member")
    kind = models.TextField()
    name = models.TextField()
    member = models.TextField(default="")
    state = models.TextField(null=True)
    number = models.BigIntegerField(default=0)
    total = models.BigIntegerField(null=True)
    expires_at = models.BigIntegerField(null=True)
    value = models.TextField(null=True)
    body = models.BinaryField(null=True)

    class Meta:
        db_table = "mqlite_celery"
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.kind} {self.name}"
