from django.contrib.contenttypes.fields import GenericForeignKey, GenericRelation
from django.contrib.contenttypes.models import ContentType
from django.db import models

# A copy that exists before any app is ready.
content_types = ContentType.objects.db_manager("default")


class Note(models.Model):
    content_type = models.ForeignKey(ContentType, models.CASCADE)
    object_id = models.IntegerField()
    target = GenericForeignKey()

    def __str__(self):
        return f"note {self.pk}"


class Article(models.Model):
    notes = GenericRelation(Note)

    def __str__(self):
        return "article"


class Photo(models.Model):
    def __str__(self):
        return "photo"
