"""The app config."""

from django.apps import AppConfig
from django.db.models.signals import post_migrate, pre_save
from django.utils.translation import gettext_lazy as _

from ..extensions import register_extension


class WorkflowsConfig(AppConfig):
    name = "django_mqlite.workflows"
    label = "mqlite_workflows"
    verbose_name = _("Workflows")

    def ready(self) -> None:
        from . import extension, loaddata  # noqa: PLC0415 - they import models

        register_extension(extension.WorkflowsExtension())
        pre_save.connect(loaddata.load_message, sender="django_mqlite.Message")
        post_migrate.connect(loaddata.delete_orphans, sender=self)
