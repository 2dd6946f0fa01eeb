"""The objects that tasks receive, return and raise."""

from dataclasses import dataclass
from pathlib import Path

from django.db import models


class Source(models.TextChoices):
    FOLDER = "folder"


class Document(models.Model):
    title = models.TextField()
    number = models.IntegerField(null=True)

    def __str__(self):
        return self.title


class Step(models.Model):
    """An entry in the history of a task, which the receivers of Celery's signals write."""

    task_id = models.TextField()
    text = models.TextField()

    def __str__(self):
        return self.text


@dataclass(frozen=True)
class Scan:
    path: Path
    source: Source = Source.FOLDER
    original: Document | None = None


class Unreadable(Exception):
    pass
