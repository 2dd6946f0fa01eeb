from django.db import models


class Order(models.Model):
    name = models.TextField()
    shipped_by = models.TextField(default="")

    def __str__(self):
        return self.name
