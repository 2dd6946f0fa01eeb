"""The private state of Django's transactions that the package uses; see tests/private_apis."""

from collections.abc import Callable

from django.db.backends.base.base import BaseDatabaseWrapper


def is_only_in_test_case(connection: BaseDatabaseWrapper) -> bool:
    """Return whether each open atomic block is a TestCase's, as atomic(durable=True) checks."""
    return all(block._from_testcase for block in connection.atomic_blocks)  # type: ignore[attr-defined]  # noqa: SLF001


def newest_commit_hooks(connection: BaseDatabaseWrapper, count: int) -> list[Callable[[], object]]:
    """Return the last `count` functions that on_commit() has registered and that are pending."""
    return [function for _, function, _ in connection.run_on_commit[-count:]]


def on_commit_first(connection: BaseDatabaseWrapper, function: Callable[[], None]) -> None:
    """Call `function` after the commit, before other hooks, even if a savepoint is rolled back."""
    connection.run_on_commit.insert(0, (set(), function, False))
