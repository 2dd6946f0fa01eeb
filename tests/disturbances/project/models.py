from django.db import models


class Row(models.Model):
    """A write of the job with this name."""

    name = models.TextField()

    def __str__(self) -> str:
        return self.name
