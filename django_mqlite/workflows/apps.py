"""The app config."""

from importlib.util import find_spec

from django.apps import AppConfig
from django.core.exceptions import ImproperlyConfigured
from django.db.models.signals import post_migrate, pre_save
from django.utils.translation import gettext_lazy as _

from ..extensions import register_extension


class WorkflowsConfig(AppConfig):
    name = "django_mqlite.workflows"
    label = "mqlite_workflows"
    verbose_name = _("Workflows")

    def ready(self) -> None:
        from . import loaddata, sweep  # noqa: PLC0415 - they import models

        try:
            from .extension import WorkflowsExtension  # noqa: PLC0415
        except ImproperlyConfigured:  # Django 5.2 without django-tasks
            if find_spec("django.tasks") or find_spec("django_tasks"):
                raise
            register_extension(sweep.StepsExtension())
        else:
            register_extension(WorkflowsExtension())
        pre_save.connect(loaddata.load_message, sender="django_mqlite.Message")
        post_migrate.connect(loaddata.delete_orphans, sender=self)
