"""Give each delivery the context of a management command, and nothing from an earlier delivery.

A plain copy of the worker's context is not enough. Copies share their mutable values, asgiref hides
the values of other threads, and each copy would open its own connections to the caches.
"""

import decimal
import sys
from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from copy import copy
from threading import local
from typing import Any

from django import urls
from django.utils import timezone, translation

from ...utils.sentry import start_sentry_trace
from .cache_clients import CacheScope, ThreadClients, cache_scope, use_cache_scopes


def isolated_context() -> Context:
    """Return a copy of the current context, with its own decimal context and Sentry scopes."""
    return _copy(copy_context(), mutable_values())


def mutable_values(*containers: type) -> dict[ContextVar[Any], Any]:
    """Return a snapshot of the current context's values that code changes in place."""
    kinds = (decimal.Context, getattr(sys.modules.get("sentry_sdk"), "Scope", None), *containers)
    return {
        variable: copy(value) for variable, value in copy_context().items() if type(value) in kinds
    }


def _copy(context: Context, mutable: dict[ContextVar[Any], Any]) -> Context:
    context = context.copy()
    for variable, value in mutable.items():
        context.run(variable.set, copy(value))
    if "sentry_sdk" in sys.modules:
        context.run(start_sentry_trace)
    return context


class Surroundings:
    """The context of the thread that creates this, for deliveries in any thread."""

    def __init__(self) -> None:
        self._context, self._mutable = copy_context(), mutable_values(dict, list, set)
        self._language = translation.get_language()
        self._time_zone = timezone.get_current_timezone()
        self._script_prefix, self._urlconf = urls.get_script_prefix(), urls.get_urlconf()
        self._of_thread, self._caches = local(), ThreadClients()
        use_cache_scopes()

    def new_context(self) -> Context:
        """Return a context for one delivery in this thread. The delivery ends with leave()."""
        if not hasattr(self._of_thread, "template"):
            self._of_thread.template = self._context.copy().run(self._new_template)
        context = _copy(self._of_thread.template, self._mutable)
        context.run(cache_scope.set, CacheScope(self._caches))
        return context

    def leave(self, *, has_failed: bool = False) -> None:
        """Pass the current context's cache clients on to a later delivery."""
        cache_scope.get().end(has_failed=has_failed)

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call the function in a new context."""
        context = self.new_context()
        try:
            return context.run(function, *arguments)
        finally:
            context.run(self.leave)

    def _new_template(self) -> Context:
        if self._language:
            translation.activate(self._language)
        else:
            translation.deactivate_all()
        timezone.activate(self._time_zone)
        urls.set_script_prefix(self._script_prefix)
        urls.set_urlconf(self._urlconf)
        return copy_context()
