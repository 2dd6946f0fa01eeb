"""Small models: a note to compare an enqueue with, and the rows of the real task."""

from django.db import models


class Note(models.Model):
    text = models.TextField()

    def __str__(self):
        return self.text


class Customer(models.Model):
    name = models.CharField(max_length=100)

    def __str__(self):
        return self.name


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE)
    number = models.IntegerField()

    def __str__(self):
        return f"order {self.number}"
