"""Make `mqlite://` known to Celery in programs that have not set up Django.

Every `celery` command in the environment imports this module through an entry point, so it does
nothing else until the URL is used.
"""

from importlib import import_module
from typing import Any

import click
import django
from celery.app.backends import BACKEND_ALIASES
from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES["mqlite"] = f"{__name__}:Transport"
BACKEND_ALIASES["mqlite"] = f"{__name__}:ResultBackend"

MODULES = {"Transport": "transport", "ResultBackend": "backend"}

REFUSED_COMMANDS = ("amqp", "events", "flower", "list", "migrate")

command = click.Command("mqlite", hidden=True)
"""The object that the entry point must name."""


def __getattr__(name: str) -> Any:
    if name not in MODULES:
        raise AttributeError(name)
    _refuse_command()
    if not apps.loading:
        django.setup()
    if not apps.is_installed("django_mqlite.celery"):
        raise ImproperlyConfigured(
            "mqlite:// needs 'django_mqlite' and 'django_mqlite.celery' in INSTALLED_APPS."
        )
    return getattr(import_module(f"django_mqlite.celery.{MODULES[name]}"), name)


def _refuse_command() -> None:
    context = click.get_current_context(silent=True)
    root = context.find_root() if context else None
    if root and root.command.name == "celery" and root.invoked_subcommand in REFUSED_COMMANDS:
        raise SystemExit(
            f"`celery {root.invoked_subcommand}` is not supported with mqlite://. Use the admin or "
            "`manage.py mqlite` instead."
        )
