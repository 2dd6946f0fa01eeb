"""The app config."""

from django.apps import AppConfig
from django.core.checks import register
from django.db.models.signals import post_migrate, pre_save

from ..extensions import register_extension

try:
    from celery.app.backends import BACKEND_ALIASES
    from celery.signals import beat_init
    from kombu.transport import TRANSPORT_ALIASES
except ImportError as error:
    raise ImportError(
        "django_mqlite.celery needs Celery: install django-mqlite with the extra `celery`."
    ) from error

# Not in ready(), because the ready() of an earlier app may use Celery.
TRANSPORT_ALIASES["mqlite"] = "django_mqlite.celery.transport:Transport"
BACKEND_ALIASES["mqlite"] = "django_mqlite.celery.backend:ResultBackend"


class CeleryConfig(AppConfig):
    name = "django_mqlite.celery"
    label = "mqlite_celery"
    verbose_name = "Celery"

    def ready(self) -> None:
        from . import beat, checks, extension, loaddata  # noqa: PLC0415 - they import models

        register_extension(extension.CeleryExtension())
        register(checks.check_celery, "mqlite")
        pre_save.connect(loaddata.load_message, sender="django_mqlite.Message")
        pre_save.connect(loaddata.reserve_noted_id, sender="mqlite_celery.Record")
        post_migrate.connect(loaddata.finish_flush, sender=self)
        beat_init.connect(beat.prepare_beat)
