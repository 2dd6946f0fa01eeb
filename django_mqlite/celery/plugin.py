"""Make `mqlite://` known to Celery in programs that have not set up Django.

Every `celery` command in the environment imports this module through an entry point, so it does
nothing else until the URL is used. Other programs reach it through `_django_mqlite_kombu`.
"""

import os
from importlib import import_module
from typing import Any

import click
import django
from celery.app.backends import BACKEND_ALIASES
from django.apps import apps
from django.conf import ENVIRONMENT_VARIABLE, settings
from django.core.exceptions import ImproperlyConfigured
from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES["mqlite"] = f"{__name__}:Transport"
BACKEND_ALIASES["mqlite"] = f"{__name__}:ResultBackend"

MODULES = {"Transport": "transport", "ResultBackend": "backend"}

REFUSED_COMMANDS = ("amqp", "events", "flower", "list", "migrate")

PROBES = ("inspect", "status")

NO_SETTINGS = (
    "mqlite:// keeps its queues in your Django project's database, so it needs the project's "
    "settings. Name your Celery app, as in `celery -A proj`, or set DJANGO_SETTINGS_MODULE."
)

command = click.Command("mqlite", hidden=True)
"""The object that the entry point must name."""


def __getattr__(name: str) -> Any:
    if name not in MODULES:
        raise AttributeError(name)
    subcommand = _subcommand()
    if subcommand in REFUSED_COMMANDS:
        raise SystemExit(
            f"`celery {subcommand}` is not supported with mqlite://. Use the admin or "
            "`manage.py mqlite` instead."
        )
    if not (settings.configured or os.environ.get(ENVIRONMENT_VARIABLE)):
        raise (SystemExit if subcommand else ImproperlyConfigured)(NO_SETTINGS)
    if not apps.loading and subcommand in PROBES:
        from .monitoring.probes import set_up_for_probe  # noqa: PLC0415 - it imports much of Django

        set_up_for_probe()
    if not apps.loading:
        django.setup()
    if not apps.is_installed("django_mqlite.celery"):
        raise ImproperlyConfigured(
            "mqlite:// needs 'django_mqlite' and 'django_mqlite.celery' in INSTALLED_APPS."
        )
    return getattr(import_module(f"django_mqlite.celery.{MODULES[name]}"), name)


def _subcommand() -> str | None:
    """Return the command of the program `celery` that is running, or None in another program."""
    context = click.get_current_context(silent=True)
    root = context.find_root() if context else None
    return root.invoked_subcommand if root and root.command.name == "celery" else None
