"""Load the classes of MQLITE['MIDDLEWARE'], and add their properties to new messages.

A middleware has one or both of these methods:

- `on_enqueue(message)` gets a NewMessage, and returns the properties to add, or None.
- `around_delivery(message)` gets the claimed Message, and returns a context manager. See
  worker/running/middleware.py.

A middleware with on_enqueue() states `separates_unique_keys`. If it is True, messages with
different properties from that middleware are never duplicates: a digest of those properties, the
message's *scope*, becomes part of its unique key, its deduplication key and a task's chosen id.
Groups, limit keys and schedules belong to the scope too; see tenants/names.py.

Each class is instantiated once per process, and all threads share the instance.
"""

import inspect
import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from copy import copy
from functools import cache
from hashlib import sha256
from itertools import combinations
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from ..conf import TENANT_MIDDLEWARE, get_settings
from ..message import MAX_PROPERTIES, ORIGIN, TASK, encode_json
from ..message.task_properties import ADVANCED_AT, FIRST_MESSAGE, POSITION, SCOPE, WORKFLOW_ROLE
from ..types import NewMessage
from ..utils.error_text import text_of
from ..utils.foreign_code import safe_repr
from ..utils.validation import checked_text
from . import is_generator_function

HOOKS = ("on_enqueue", "around_delivery")

RESERVED_PROPERTIES = frozenset((
    ORIGIN, "backend", "options", "run_after", "timeout_ms", "schedule", "scheduled_for",
    "schedule_suffix", "imported_from", "redriven_from", FIRST_MESSAGE, WORKFLOW_ROLE, POSITION,
    ADVANCED_AT, SCOPE,
))  # fmt: skip
"""The properties that the tasks backend, the broker, schedules, redrives and so on write."""


def middleware_with(hook: str) -> list[Any]:
    """Return the middleware that have this method, in order. Raises ImproperlyConfigured."""
    configured = map(load_middleware, get_settings().middleware)
    return [middleware for middleware in configured if hasattr(middleware, hook)]


@cache
def load_middleware(path: str) -> object:
    """Return the instance of the class at `path`. Raises ImproperlyConfigured."""
    where = f"{path!r} in MQLITE['MIDDLEWARE']"
    try:
        kind = import_string(path)
    except Exception as error:  # a module may raise anything when it is imported
        raise ImproperlyConfigured(f"{where} cannot be imported: {text_of(error)}") from error
    if mistake := _mistake_in(kind):
        raise ImproperlyConfigured(f"{where} {mistake}.")
    try:
        return kind()
    except Exception as error:
        raise ImproperlyConfigured(
            f"{where} cannot be instantiated without arguments: {text_of(error)}"
        ) from error


def _mistake_in(kind: object) -> str | None:
    if not isinstance(kind, type):
        return "is not a class"
    hooks = {name: getattr(kind, name) for name in HOOKS if hasattr(kind, name)}
    if not hooks:
        return "has neither on_enqueue() nor around_delivery()"
    for name, hook in hooks.items():
        function = inspect.unwrap(hook)
        if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
            return f"has an async {name}(): define it with `def`, which also serves coroutines"
    if is_generator_function(hooks.get("around_delivery")):
        return "has a yield in around_delivery(): decorate it with @contextlib.contextmanager"
    if "on_enqueue" in hooks and not hasattr(kind, "separates_unique_keys"):
        return (
            "has on_enqueue(), so it must set separates_unique_keys: True if calls with different "
            "properties are never duplicates, as for a tenant or a user, or False, as for a "
            "request id"
        )
    return None


def path_of(middleware: object) -> str:
    """Return the dotted path of the middleware's class, for errors."""
    kind = type(middleware)
    return f"{kind.__module__}.{kind.__qualname__}"


def with_middleware_properties(message: NewMessage) -> NewMessage:
    """Return the message with the properties of each on_enqueue(); existing ones are kept.

    Call it once per message, outside the package's own transactions. Raises the errors of the
    middleware, and TypeError or ValueError for what it returns.
    """
    message = _after_hooks(message, middleware_with("on_enqueue"))
    if message.is_bulk:  # a worker cannot tell which of the properties name the tenant
        properties = _properties_of(message) | {SCOPE: message.scope or ""}
        message = message._replace(properties=encode_json(properties, "properties"))
    if not (scope := message.scope):
        return message
    key, id = message.unique_key, message.message_id
    if id and message.content_type == TASK and "first_queue" in _properties_of(message):
        # The caller has chosen the id, by which results are read. It may be that of a result.
        id = _with_suffix(id.removesuffix(scope), scope, "message_id")
    return message._replace(unique_key=key and _with_suffix(key, scope), message_id=id)


def _after_hooks(message: NewMessage, hooks: Iterable[Any]) -> NewMessage:
    """Return the message with the properties of these middleware, and with its scope.

    TenantMiddleware comes last, so that it extends the scope that the others gave in 0.8.0.
    """
    last = None
    for middleware in hooks:
        if path_of(middleware) == TENANT_MIDDLEWARE:
            last = middleware
        else:
            message = _after_hook(message, middleware)
    if last is None:
        return message
    former, message = message.scope or "", _after_hook(message, last)
    return message if message.scope == former else message._replace(former_scope=former)


def _after_hook(message: NewMessage, middleware: Any) -> NewMessage:
    if (added := middleware.on_enqueue(message)) is not None:
        message = _with_properties(message, added, f"{path_of(middleware)}.on_enqueue()")
    if not middleware.separates_unique_keys:
        return message
    scope = message.scope or ""
    if added is None:
        return message._replace(scope=scope)
    properties = _properties_of(message)  # the caller may have set the values
    values = {name: properties[name] for name in added}
    digest = scope_of(values)
    # A project's copy of TenantMiddleware repeats a digest; stored keys have it once.
    scope += "" if digest in scope else digest
    return message._replace(scope=scope, tenant=json.dumps(json.loads(message.tenant) | values))


def scope_of(properties: Mapping[str, str]) -> str:
    """Return the part of a scope that stands for the properties of one middleware."""
    return f"@{sha256(json.dumps(properties, sort_keys=True).encode()).hexdigest()[:16]}"


def _properties_of(message: NewMessage) -> Any:
    return json.loads(message.properties or "{}")


def _with_suffix(text: str, suffix: str, name: str = "unique_key") -> str:
    return checked_text(text + suffix, f"{name}, with the suffix of its middleware,")


def separators() -> list[Any]:
    """Return the middleware that separate keys."""
    return [item for item in middleware_with("on_enqueue") if item.separates_unique_keys]


def with_shared_scope(message: NewMessage) -> NewMessage:
    """Return a message for which on_enqueue() does not run with the scope of no tenant."""
    return message._replace(scope=message.scope or "") if separators() else message


def current_tenant(queue: str, subject: str | None, content_type: str | None) -> NewMessage:
    """Return an empty message with the `scope` and the `tenant` that it would get now."""
    message = NewMessage(queue, b"{}", content_type, subject=subject)
    with suppress(Exception):  # a middleware may require a tenant, which a reader need not have
        return _after_hooks(message, separators())
    return message


class SavedContext(NamedTuple):
    """The additions of the middleware to a message, saved for messages that are enqueued later."""

    properties: Mapping[str, str]
    key_suffix: str = ""


def current_context(message: NewMessage) -> SavedContext | None:
    """Run each on_enqueue() for an example of the later messages; return None if none adds any."""
    own, message = _properties_of(message), with_middleware_properties(message)
    added = {k: v for k, v in _properties_of(message).items() if k not in own}
    return SavedContext(added, message.scope or "") if added else None


def in_context(message: NewMessage, properties: Mapping[str, str], key_suffix: str) -> NewMessage:
    """Return a tick with the scope of its schedule, given the properties that it has inherited."""
    if not key_suffix:
        return message
    key = message.unique_key and _with_suffix(message.unique_key, key_suffix)
    tenant = json.dumps(_separating(properties, key_suffix) if message.group_id else {})
    return message._replace(unique_key=key, scope=key_suffix, tenant=tenant)


def _separating(properties: Mapping[str, str], scope: str) -> dict[str, str]:
    """Return the properties that the scope stands for, as opposed to a request id or a language.

    A schedule does not store which they are. One middleware rarely adds more than two.
    """
    subsets = (dict(items) for size in (1, 2) for items in combinations(properties.items(), size))
    return {k: v for subset in subsets if scope_of(subset) in scope for k, v in subset.items()}


def separated_like(key: str, separated: str | None) -> str | None:
    """Return the unique key with the digests that the middleware has added to an earlier one.

    Returns None if there may have been digests, but the earlier key is no longer known.
    """
    count = len(separators())
    if count and separated is None:
        return None
    digests = re.findall(rf"(?:@[0-9a-f]{{16}}){{0,{count}}}\Z", separated or "")[0]
    return _with_suffix(key, digests)


def _with_properties(message: NewMessage, added: object, hook: str) -> NewMessage:
    if not isinstance(added, Mapping):
        raise TypeError(f"{hook} must return a dict of properties or None, not {safe_repr(added)}")
    for name, value in added.items():
        if not (isinstance(name, str) and isinstance(value, str)):
            raise TypeError(
                f"{hook} must return properties that map str to str, not {safe_repr(name)} to "
                f"{safe_repr(value)}"
            )
        if name in RESERVED_PROPERTIES:
            raise ValueError(f"{hook} returned the reserved property {name!r}: use another name.")
    if not added:
        return message
    properties = {**added, **_properties_of(message)}
    encoded = encode_json(properties, f"the result of {hook}", limit=MAX_PROPERTIES)
    if (size := len(encoded.encode())) > MAX_PROPERTIES:
        raise ValueError(
            f"With those of {hook}, the properties take {size:,} bytes as JSON; at most "
            f"{MAX_PROPERTIES:,} are allowed. Store large values elsewhere and return a reference."
        )
    return message._replace(properties=encoded)


def without_middleware[ManagerT](manager: ManagerT) -> ManagerT:
    """Return a copy of a manager of messages that does not call on_enqueue().

    Schedules, the broker and the admin use it. They enqueue in a transaction of their own, and
    their context, such as the active language, is not that of the message.
    """
    plain: Any = copy(manager)
    plain._runs_middleware = False  # noqa: SLF001 - read by queue/sending/enqueue.py
    return plain  # type: ignore[no-any-return]
