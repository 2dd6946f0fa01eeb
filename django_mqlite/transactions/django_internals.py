"""All uses of the private state of Django's transactions; tests/private_apis checks them."""

import sys
from collections.abc import Callable, Iterator
from functools import partial

from django.db.backends.base.base import BaseDatabaseWrapper

from ..store.base.connection_state import state_of


def is_only_in_test_case(connection: BaseDatabaseWrapper) -> bool:
    """Return whether each open atomic block is a TestCase's, as atomic(durable=True) checks."""
    return all(block._from_testcase for block in connection.atomic_blocks)  # type: ignore[attr-defined]  # noqa: SLF001


def is_test_run() -> bool:
    """Return whether a test runner has called setup_test_environment() in this process."""
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


def is_in_test_case(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the outermost atomic block is a TestCase's, which never commits."""
    return any(block._from_testcase for block in connection.atomic_blocks)  # type: ignore[attr-defined]  # noqa: SLF001


def own_savepoints(connection: BaseDatabaseWrapper) -> list[str]:
    """Return the savepoints of the open atomic blocks, except those of a TestCase."""
    own = sum(not block._from_testcase for block in connection.atomic_blocks)  # type: ignore[attr-defined]  # noqa: SLF001
    return connection.savepoint_ids[-own:] if own else []


def after_test_transaction(connection: BaseDatabaseWrapper, function: Callable[[], object]) -> None:
    """In a TestCase, call `function` when the test's own atomic blocks have succeeded.

    The call is made now if none of them has a savepoint, because their end cannot be noticed.
    """
    if (outermost := next(filter(None, own_savepoints(connection)), None)) is None:
        function()
        return
    # A TestCase never runs commit hooks. Django drops this one if its savepoint is rolled back,
    # which tells _release_savepoint() not to call the function.
    connection.on_commit(function)
    state_of(connection).after_savepoint.setdefault(outermost, []).append(function)
    vars(connection)["savepoint_commit"] = partial(_release_savepoint, connection)


def _release_savepoint(connection: BaseDatabaseWrapper, savepoint: str) -> None:
    pending = state_of(connection).after_savepoint
    functions = pending.pop(savepoint, [])
    if not pending:
        del vars(connection)["savepoint_commit"]
    type(connection).savepoint_commit(connection, savepoint)
    hooks, ours = connection.run_on_commit, set(map(id, functions))
    connection.run_on_commit = [hook for hook in hooks if id(hook[1]) not in ours]
    for _, function, _ in hooks:
        if id(function) in ours:
            function()


def commit_hooks(connection: BaseDatabaseWrapper) -> Iterator[Callable[[], object]]:
    """Return the functions that on_commit() has registered and that are pending."""
    return (function for _, function, _ in connection.run_on_commit)


def newest_commit_hooks(connection: BaseDatabaseWrapper, count: int) -> list[Callable[[], object]]:
    """Return the last `count` functions that on_commit() has registered and that are pending."""
    return [function for _, function, _ in connection.run_on_commit[-count:]]


def on_commit_first(connection: BaseDatabaseWrapper, function: Callable[[], None]) -> None:
    """Call `function` after the commit, before other hooks, even if a savepoint is rolled back."""
    connection.run_on_commit.insert(0, (set(), function, False))


def check_before_next_query(connection: BaseDatabaseWrapper, *, check: bool = True) -> None:
    """Make Django test the connection before its next use, and replace it if it is broken."""
    if connection.vendor == "postgresql" and not connection.in_atomic_block:
        connection.health_check_enabled = check or connection.settings_dict["CONN_HEALTH_CHECKS"]
        connection.health_check_done = not check


def end_interrupted_block(connection: BaseDatabaseWrapper) -> None:
    """Roll back the outermost atomic() if a signal handler's exception has left it open.

    Otherwise, SQLite's write lock would stay held, and later enqueues would never be committed.
    """
    driver = connection.connection
    if driver is not None and (driver.in_transaction or not connection.autocommit):
        connection.in_atomic_block = False
        connection.atomic_blocks.clear()
        connection.savepoint_ids.clear()
        connection.rollback()
        connection.set_autocommit(True)
