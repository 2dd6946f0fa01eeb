from django.db import models


class Effect(models.Model):
    label = models.TextField()
    pid = models.IntegerField()

    def __str__(self):
        return self.label
