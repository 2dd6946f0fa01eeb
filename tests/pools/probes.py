"""The state that a project sets up at its start, and that a careless task changes."""

import decimal
import multiprocessing
import os
import threading
import warnings
from collections.abc import Callable
from contextvars import ContextVar
from importlib import import_module
from typing import Any, NamedTuple

import sentry_sdk
from asgiref.local import Local
from django import urls
from django.core.cache import cache
from django.db import connection
from django.utils import timezone, translation

variable, items, own_local, of_thread = (
    ContextVar("text"),
    ContextVar("items"),
    Local(),
    threading.local(),
)
thread = threading.Thread(target=threading.Event().wait, daemon=True)


def set_up(*, with_thread):
    variable.set("startup")
    cache.get("startup")
    items.set(["startup"])
    of_thread.value = "startup"
    decimal.getcontext().rounding = decimal.ROUND_UP
    translation.activate("es")
    timezone.activate("Asia/Tokyo")
    urls.set_urlconf("startup.urls")
    sentry_sdk.set_tag("site", "startup")
    sentry_sdk.get_current_scope()
    warnings.filterwarnings("error", "probe")
    multiprocessing.set_start_method("spawn", force=True)
    os.environ["OPENBLAS_NUM_THREADS"] = "1"  # its threads would keep the worker from forking
    import_module("numpy.random")
    if with_thread:
        thread.start()


def warning_raises():
    try:
        warnings.warn("probe", DeprecationWarning, stacklevel=1)
    except DeprecationWarning:
        return True
    return False


def event_of(scope):
    event = scope.apply_to_event({}, {})
    return event.get("user"), event.get("tags")


class Probe(NamedTuple):
    read: Callable[[], Any]
    spoil: Callable[[], Any] = lambda: None


PROBES = {
    "context variable": Probe(variable.get, lambda: variable.set("task")),
    "list in a context variable": Probe(items.get, lambda: items.get().append("task")),
    "Local": Probe(lambda: hasattr(own_local, "user"), lambda: setattr(own_local, "user", 1)),
    "decimal": Probe(
        lambda: decimal.Decimal(1) / 3, lambda: setattr(decimal.getcontext(), "prec", 3)
    ),
    "language": Probe(translation.get_language, lambda: translation.activate("de")),
    "time zone": Probe(timezone.get_current_timezone_name, lambda: timezone.activate("UTC")),
    "script prefix": Probe(urls.get_script_prefix, lambda: urls.set_script_prefix("/task/")),
    "URLconf": Probe(urls.get_urlconf, lambda: urls.set_urlconf("task.urls")),
    "query log": Probe(
        lambda: {} in connection.queries_log, lambda: connection.queries_log.append({})
    ),
    "Sentry's isolation scope": Probe(
        lambda: event_of(sentry_sdk.get_isolation_scope()), lambda: sentry_sdk.set_user({"id": 1})
    ),
    "Sentry's current scope": Probe(
        lambda: event_of(sentry_sdk.get_current_scope()),
        lambda: sentry_sdk.get_current_scope().set_tag("task", 1),
    ),
    "warning filters": Probe(warning_raises),
    "start method": Probe(multiprocessing.get_start_method),
    "thread of the startup": Probe(thread.is_alive),
    "main thread": Probe(lambda: threading.current_thread() is threading.main_thread()),
    "thread-local value of the startup": Probe(lambda: hasattr(of_thread, "value")),
}


def read_and_spoil():
    seen = {name: str(probe.read()) for name, probe in PROBES.items()}
    for probe in PROBES.values():
        probe.spoil()
    return seen
