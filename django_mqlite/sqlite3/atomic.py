"""A faster outermost atomic() for the queue's own transactions."""

from typing import Any

from django.db.transaction import Atomic


class DirectAtomic(Atomic):
    """An atomic block that holds the write lock, for an unobserved connection in autocommit.

    It begins and commits on the driver, and leaves the connection in the same states as Django's
    block. Anything but a successful commit is left to Django.
    """

    def __init__(self, connection: Any) -> None:
        super().__init__(connection.alias, savepoint=True, durable=False)
        self._connection = connection

    def __enter__(self) -> None:
        connection = self._connection
        with connection.wrap_database_errors:
            connection.connection.begin()
        connection.autocommit = False
        connection.in_atomic_block = connection.commit_on_exit = True
        connection.atomic_blocks.append(self)

    def __exit__(self, *error: object) -> None:
        connection = self._connection
        if error[0] or connection.needs_rollback or connection.savepoint_ids:
            super().__exit__(*error)
            return
        try:
            with connection.wrap_database_errors:
                connection.connection.commit()
        except BaseException as failure:
            super().__exit__(type(failure), failure, failure.__traceback__)
            raise
        connection.in_atomic_block = connection.errors_occurred = False
        connection.autocommit = True
        connection.atomic_blocks.pop()
        if connection.run_on_commit:
            connection.run_and_clear_commit_hooks()
