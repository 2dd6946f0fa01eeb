import reversion
from django.db import models
from simple_history.models import HistoricalRecords


@reversion.register
class Book(models.Model):
    title = models.TextField()
    price = models.DecimalField(max_digits=6, decimal_places=2, default=0)
    history = HistoricalRecords()

    def __str__(self):
        return self.title
