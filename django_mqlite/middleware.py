"""Middleware that lets reading requests run concurrently under ATOMIC_REQUESTS on SQLite."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from django.db import OperationalError, connections
from django.http import HttpRequest, HttpResponse

from .transactions.django_internals import on_commit_first

if TYPE_CHECKING:
    from .sqlite3.base import DatabaseWrapper

SAFE_METHODS = ("GET", "HEAD", "OPTIONS", "TRACE")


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
            with Attempt() as attempt:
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


class Attempt(ExitStack):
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
    def deferring(self, connection: "DatabaseWrapper") -> Iterator[None]:
        """Defer the next transaction; later ones, such as those of commit hooks, begin as usual."""
        mode, begun = connection.transaction_mode, 0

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
