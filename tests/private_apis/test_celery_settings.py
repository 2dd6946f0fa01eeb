"""The private APIs with which the Celery app reads the project's settings."""

from celery.app.defaults import _TO_OLD_KEY


def test_underscore_to_old_key_has_the_names_of_celery_3():
    assert _TO_OLD_KEY["task_acks_late"] == "CELERY_ACKS_LATE"
