"""The app config, and the hooks that it adds to the core. They import their code on first use."""
# ruff: noqa: PLC0415

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from inspect import Signature
from typing import TYPE_CHECKING, Any

from django.apps import AppConfig
from django.core.checks import CheckMessage, register
from django.db import connections
from django.db.models.signals import post_migrate, pre_save

from ..extensions import extensions
from ..handlers import Handler, MessageKind, register_kind
from ..message import CELERY
from ..schedules import Schedule

if TYPE_CHECKING:
    from ..handlers.known_tasks import KnownTask
    from ..models import Message
    from ..worker.shutdown import Shutdown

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
    tables: Mapping[str, tuple[str, ...]] = {"mqlite_celery": ("kind", "name", "member")}

    def ready(self) -> None:
        extensions[self.label] = self
        pre_save.connect(_load_message, sender="django_mqlite.Message")
        pre_save.connect(_reserve_noted_id, sender="mqlite_celery.Record")
        post_migrate.connect(_finish_flush, sender=self)
        register_kind(
            MessageKind(
                content_type=CELERY,
                handler_of=_handler_of,
                queues=_queues,
                known_tasks=_known_tasks,
                signature_named=_signature_named,
                call_of=_call_of,
                schedules=_schedules,
                has_broken_modules=_has_broken_modules,
            )
        )
        register(_check, "mqlite")
        beat_init.connect(_prepare_beat)

    def sweep(self, using: str, *, limit: int) -> int:
        from .sweep import sweep

        return sweep(using, limit=limit)

    def serving(self, name: str, shutdown: "Shutdown") -> AbstractContextManager[None]:
        from .lifecycle import serving

        return serving(name, shutdown)


def _finish_flush(*, using: str, **options: object) -> None:
    """Delete the notes that the triggers have left if `flush` emptied the app's table first."""
    from .models import Record

    connection = connections[using]
    if "plan" not in options and Record._meta.db_table in connection.introspection.table_names():
        Record.objects.using(using).filter(kind="ended").delete()


def _load_message(*, instance: "Message", raw: bool, using: str, **_: Any) -> None:
    from .loaddata import ChordLoad

    if raw and instance.pk is not None and (load := ChordLoad.current(using)):
        load.add_message(instance)


def _reserve_noted_id(*, instance: Any, raw: bool, using: str, **_: Any) -> None:
    """Keep a new message from sharing the note that `loaddata` loads for an old one."""
    from ..verbs.upkeep.loaddata import reserve_ids

    if raw and instance.kind == "ended":
        reserve_ids(using, int(instance.name))


def _handler_of(message: "Message") -> Handler:
    from .handler import handler_of

    return handler_of(message)


def _queues() -> set[str]:
    from .project import routed_queues

    return routed_queues()


def _schedules() -> list[Schedule]:
    from .beat import read_entries
    from .project import celery_app

    return read_entries(celery_app())[0]


def _has_broken_modules() -> bool:
    from .project import celery_app, import_tasks, is_broker_of

    return is_broker_of(app := celery_app()) and bool(import_tasks(app))


def _prepare_beat(sender: Any, **_: Any) -> None:
    from .beat import reconnect_before_ticks, refuse_second_beat

    refuse_second_beat(sender)
    reconnect_before_ticks(sender.scheduler)


def _check(**_: Any) -> list[CheckMessage]:
    from .checks import check_celery

    return check_celery()


def _known_tasks() -> Iterator["KnownTask"]:
    from .catalog import known_tasks

    return known_tasks()


def _signature_named(name: str) -> Signature | None:
    from .catalog import signature_named

    return signature_named(name)


def _call_of(message: "Message") -> Mapping[str, Any]:
    from .envelope import request_of

    return request_of(bytes(message.body), message.queue)
