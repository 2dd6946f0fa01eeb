"""The middleware that the package ships, for two different settings.

- LocaleMiddleware wraps tasks and handlers, and belongs in MQLITE['MIDDLEWARE'].
- TenantMiddleware does too, and is added to that list if the project uses django-tenants.
- DeferredReadsMiddleware wraps HTTP requests, and belongs in Django's MIDDLEWARE.
"""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime, tzinfo
from functools import cache
from typing import TYPE_CHECKING, Any
from zoneinfo import ZoneInfo, available_timezones

from django.apps import apps
from django.conf import settings
from django.db import OperationalError, connections
from django.http import HttpRequest, HttpResponse
from django.utils import timezone, translation
from django.utils.module_loading import import_string

from .exceptions import Reject
from .message.mail import MAIL
from .tenants.content_types import own_content_types
from .tenants.event_loops import tenant_in_event_loops
from .tenants.schemas import SCHEMA, public_schema, tenants_connection
from .transactions.django_internals import on_commit_first
from .utils.foreign_code import own_wrapper

if TYPE_CHECKING:
    from .models import Message
    from .sqlite3.base import DatabaseWrapper
    from .types import NewMessage

SAFE_METHODS = ("GET", "HEAD", "OPTIONS", "TRACE")


class LocaleMiddleware:
    """Run tasks and handlers in the language and time zone that were active at enqueue.

    List it in MQLITE["MIDDLEWARE"]. It stores the properties `language` and `time_zone`. The
    language is matched against LANGUAGES, as for a request. If a property is missing or its value
    is unknown, the worker's language or time zone applies.
    """

    async_safe = True
    separates_unique_keys = False

    def on_enqueue(self, message: NewMessage) -> dict[str, str]:
        """Return the active language, if there is one, and the current time zone."""
        properties = {"time_zone": _name_of(timezone.get_current_timezone())}
        if language := translation.get_language():
            properties["language"] = language
        return properties

    def around_delivery(self, message: Message) -> ExitStack:
        """Activate the stored language and time zone until the returned stack is exited."""
        properties = message.properties or {}
        with ExitStack() as stack:
            if language := _supported_language(properties.get("language")):
                stack.enter_context(translation.override(language))
            if zone := _time_zone(properties.get("time_zone")):
                stack.enter_context(timezone.override(zone))
            # Not @contextmanager, which cannot pass on an exception that is a frozen dataclass.
            return stack.pop_all()


def _supported_language(code: object) -> str | None:
    """Return a language of the settings: Django never frees the catalog of an activated one."""
    if not isinstance(code, str):
        return None
    code = code.lower()
    if code == settings.LANGUAGE_CODE.lower() or code in dict(settings.LANGUAGES):
        return code
    try:
        return translation.get_supported_language_variant(code)
    except LookupError:
        return None


def _name_of(zone: tzinfo) -> str:
    """Return the zone's key, such as "Europe/Berlin", or a fixed offset, such as "+0530"."""
    if isinstance(zone, ZoneInfo) or zone.utcoffset(None) is None:
        return str(zone)
    return datetime(2000, 1, 1, tzinfo=zone).strftime("%z")


def _time_zone(name: object) -> tzinfo | None:
    if not isinstance(name, str):
        return None
    if name in _zone_keys():  # ZoneInfo() would use any other text as a path
        return ZoneInfo(name)
    with suppress(ValueError):
        return datetime.strptime(name, "%z").tzinfo
    return None


_zone_keys = cache(available_timezones)


class TenantMiddleware:
    """Run tasks and handlers as the tenant of django-tenants that was active at enqueue.

    It is used whenever django-tenants is. It stores the property `schema`; without that, the
    public schema applies. A task whose schema no longer exists fails with `UnknownTenant`.
    """

    separates_unique_keys = True

    def on_enqueue(self, message: NewMessage) -> dict[str, str] | None:
        """Return the active schema. The public one is left out if no key depends on it."""
        schema = getattr(tenants_connection(), "schema_name", public_schema())
        is_needed = message.scope or SCHEMA in json.loads(message.properties or "{}")
        return {SCHEMA: schema} if is_needed or schema != public_schema() else None

    def around_delivery(self, message: Message) -> ExitStack:
        """Select the stored tenant. On exit, also undo what the handler has selected by hand."""
        connection = tenants_connection()
        if not hasattr(connection, "set_tenant"):  # such as SQLite in the settings for tests
            return ExitStack()
        with ExitStack() as stack:
            before = connection.tenant, connection.include_public_schema
            stack.callback(connection.set_tenant, *before)
            stack.enter_context(own_content_types(connection.alias))
            _select_tenant(connection, message)
            stack.enter_context(tenant_in_event_loops(connection))
            return stack.pop_all()


def _select_tenant(connection: Any, message: Message) -> None:
    connection.set_schema_to_public()
    schema = (message.properties or {}).get(SCHEMA, public_schema())
    if schema == public_schema():
        return
    # Without its schema, a tenant's queries would silently use the public tables.
    if import_string("django_tenants.utils.schema_exists")(schema, connection.alias):
        # Not only the name: tenant-schemas-celery loads no tenant if the name is right.
        tenants = apps.get_model(settings.TENANT_MODEL).objects  # type: ignore[misc]
        if tenant := tenants.using(connection.alias).filter(schema_name=schema).first():
            connection.set_tenant(tenant)
        else:
            connection.set_schema(schema)
    elif message.content_type != MAIL:  # a mail may confirm that the tenant was deleted
        raise Reject("UnknownTenant", schema)


class DeferredReadsMiddleware:
    """Run the views of safe HTTP methods without the write lock. List it first in MIDDLEWARE.

    Their transaction begins DEFERRED. If the view writes and that conflicts with another
    transaction, it is rolled back, and the request is handled again with the write lock. It
    passes through the other middleware again, with a freshly loaded user and session.

    - Effects outside the database that precede the view's first write may happen twice. Move them
      into on_commit(), or mark the view with non_atomic_requests and use atomic() in it, as an
      OAuth callback that redeems a code must.
    - Other middleware sees the first attempt end with status 500, which is never sent.
    - A view that catches the OperationalError of its write and commits is not repeated.
    """

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponse]) -> None:
        self.get_response = get_response

    def __call__(self, request: Any) -> HttpResponse:
        request.mqlite_attempt = None
        if request.method in SAFE_METHODS:
            untouched = {**vars(request), "META": request.META.copy()}
            with FirstViewRun() as attempt:
                request.mqlite_attempt = attempt
                response = self.get_response(request)
            if not attempt.is_rolled_back:
                return response
            if hasattr(request, "_body"):  # the stream cannot be read twice
                untouched["_body"] = request.body
            request.__dict__ = untouched  # without the user and the session that the view changed
        return self.get_response(request)

    def process_view(self, request: Any, view: object, *arguments: object) -> None:
        """Defer the transactions that Django is about to open for the view."""
        if request.mqlite_attempt is None:
            return
        for connection in connections.all():
            if (
                connection.vendor == "sqlite"
                and connection.settings_dict["ATOMIC_REQUESTS"]
                and connection.alias not in getattr(view, "_non_atomic_requests", ())
                and connection.get_autocommit()
            ):
                request.mqlite_attempt.enter_context(request.mqlite_attempt.deferring(connection))

    def process_exception(self, request: Any, error: Exception) -> HttpResponse | None:
        """Replace the error of a refused write with a response that is never sent."""
        attempt = request.mqlite_attempt
        if attempt is None or not attempt.is_rolled_back:
            return None
        return HttpResponse(status=500)  # with this status, Django does not save the session


class FirstViewRun(ExitStack):
    """The first run of a view."""

    _has_conflict = False
    _is_committed = False

    @property
    def is_rolled_back(self) -> bool:
        """True if a write was refused, and the transaction did not commit in spite of that."""
        return self._has_conflict and not self._is_committed

    def _note_commit(self) -> None:
        self._is_committed = True

    @contextmanager
    def deferring(self, connection: DatabaseWrapper) -> Iterator[None]:
        """Defer the next transaction; later ones, such as those of commit hooks, begin as usual."""
        mode, begun = connection.transaction_mode, 0

        @own_wrapper
        def observe(execute: Callable[..., object], sql: str, *arguments: object) -> object:
            nonlocal begun
            if sql.startswith("BEGIN"):
                begun += 1
                if begun > 1 and sql == "BEGIN DEFERRED":
                    sql = f"BEGIN {mode or ''}"
            try:
                return execute(sql, *arguments)
            except OperationalError as error:
                if begun == 1 and connection.in_atomic_block and "database is locked" in str(error):
                    self._has_conflict = True
                    # Not on_commit(), whose hook would be dropped with an open savepoint.
                    on_commit_first(connection, self._note_commit)
                raise

        connection.transaction_mode = "DEFERRED"
        try:
            with connection.execute_wrapper(observe):
                yield
        finally:
            connection.transaction_mode = mode
