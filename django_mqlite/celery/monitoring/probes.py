"""Set up Django for `celery status` and `celery inspect` without the project's apps.

Importing those can take longer than a liveness probe may, and the answers come from our tables.
"""

from django.apps import AppConfig, apps
from django.conf import settings
from django.db import connections
from django.utils.log import configure_logging

NEEDED_APPS = ("django.contrib.contenttypes", "django_mqlite", "django_mqlite.celery")
"""The engine of django-tenants imports the first."""

_left_out: list[str] = []


def set_up_for_probe() -> None:
    """Load only this package's models; load the whole project if they cannot be read that way.

    A router or a database engine may import the project's models, and an app may have to prepare
    each connection.
    """
    needed: list[str] = []
    for entry in settings.INSTALLED_APPS:
        (needed if entry.partition(".apps.")[0] in NEEDED_APPS else _left_out).append(entry)
    configs = [AppConfig.create(entry) for entry in needed]
    for config in configs:
        vars(config)["ready"] = lambda: None
    try:
        apps.populate(configs)
        apps.get_app_config("mqlite_celery")  # fails if the project has its own AppConfig for it
        from ...models import Message  # noqa: PLC0415 - these need the registry
        from ..models import Record  # noqa: PLC0415

        Record.objects.using(Message.objects.database).exists()
    except Exception:  # noqa: BLE001 - a real fault is raised again with the whole project
        load_project()


def load_project() -> None:
    """Load the apps that set_up_for_probe() has left out, if there are any."""
    if not _left_out:
        return
    _left_out.clear()
    connections.close_all()
    configure_logging(settings.LOGGING_CONFIG, settings.LOGGING)
    apps.ready = True  # set_installed_apps() requires it, and populate() may have failed
    apps.set_installed_apps(settings.INSTALLED_APPS)
