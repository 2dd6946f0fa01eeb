"""A Django task and a Celery task that call each other."""

from celery import shared_task
from django.tasks import task

from .tasks import note


@shared_task
def from_celery():
    from_django.enqueue()


@task
def from_django():
    note.delay("there and back")
