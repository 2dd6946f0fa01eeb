"""Give each delivery the context of a management command, and nothing from an earlier delivery.

A plain copy of the worker's context is not enough. Copies share their mutable values, asgiref hides
the values of other threads, and each copy would open its own connections to the caches.
"""

import decimal
import math
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, ContextVar, copy_context
from copy import copy
from dataclasses import dataclass
from functools import partial
from threading import local
from typing import Any, TypeVar

from django import urls
from django.core.cache import caches, close_caches
from django.utils import timezone, translation

T = TypeVar("T")

STALE_AFTER = 1.0
"""Seconds without use after which a server or a firewall may have dropped a cache connection."""

_thread_caches = local()


def isolated_context() -> Context:
    """Return a copy of the current context, with its own decimal context and Sentry scopes."""
    return _copy(copy_context(), mutable_values())


def mutable_values(*containers: type) -> dict[ContextVar[Any], Any]:
    """Return a snapshot of the current context's values that code changes in place."""
    kinds = (decimal.Context, getattr(sys.modules.get("sentry_sdk"), "Scope", None), *containers)
    return {
        variable: copy(value)
        for variable, value in copy_context().items()
        # Older versions of asgiref keep each Local in a dict, including that of the cache clients.
        if type(value) in kinds and variable.name != "asgiref.local"
    }


def _copy(context: Context, mutable: dict[ContextVar[Any], Any]) -> Context:
    context = context.copy()
    for variable, value in mutable.items():
        context.run(variable.set, copy(value))
    return context


def with_thread_caches(function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    """Call the function. If asyncio.to_thread() has bound it to a context, give that context this
    thread's cache clients, because each call would open its own otherwise."""
    context = getattr(function.func, "__self__", None) if type(function) is partial else None
    if isinstance(context, Context):
        for alias in caches:
            with suppress(Exception):  # a broken backend fails only the tasks that use it
                context.run(caches.__setitem__, alias, _thread_cache(alias))
    return function(*args, **kwargs)


def _thread_cache(alias: str) -> Any:
    if alias not in (clients := vars(_thread_caches)):
        clients[alias] = caches.create_connection(alias)
    return clients[alias]


@dataclass(slots=True)
class _Template:
    """A context with cache clients, which one delivery at a time copies."""

    context: Context
    stale_at: float = math.inf


_template: ContextVar[_Template] = ContextVar("mqlite_template")


class _Idle(local):
    """A thread's unused templates. The event loop needs one for each concurrent delivery, because
    their calls run in different threads, and memcached's clients are not thread-safe."""

    def __init__(self) -> None:
        self.templates: list[_Template] = []


class Surroundings:
    """The context of the thread that creates this, for deliveries in any thread."""

    def __init__(self) -> None:
        self._context, self._mutable = copy_context(), mutable_values(dict, list, set)
        self._language = translation.get_language()
        self._time_zone = timezone.get_current_timezone()
        self._script_prefix, self._urlconf = urls.get_script_prefix(), urls.get_urlconf()
        self._idle = _Idle()

    def new_context(self) -> Context:
        """Return a context for one delivery in this thread. The delivery ends with leave()."""
        idle = self._idle.templates
        template = idle.pop() if idle else self._context.copy().run(self._new_template)
        if time.monotonic() >= template.stale_at:
            with suppress(Exception):  # each backend has its own errors
                template.context.run(close_caches)
        return _copy(template.context, self._mutable)

    def leave(self, *, has_failed: bool = False) -> None:
        """Pass the current context's cache clients on to a later delivery.

        After a failure, they are closed first, because an interrupted call leaves a reply unread.
        """
        template = _template.get()
        template.stale_at = 0 if has_failed else time.monotonic() + STALE_AFTER
        self._idle.templates.append(template)

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call the function in a new context."""
        context = self.new_context()
        try:
            return context.run(function, *arguments)
        finally:
            context.run(self.leave)

    def _new_template(self) -> _Template:
        if self._language:
            translation.activate(self._language)
        else:
            translation.deactivate_all()
        timezone.activate(self._time_zone)
        urls.set_script_prefix(self._script_prefix)
        urls.set_urlconf(self._urlconf)
        for alias in caches:
            with suppress(Exception):  # a broken backend fails only the tasks that use it
                caches[alias] = caches.create_connection(alias)
        template = _Template(copy_context())
        template.context.run(_template.set, template)
        return template
