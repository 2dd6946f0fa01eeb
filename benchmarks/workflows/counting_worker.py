"""`runworker`, which appends a byte to the file `statements` for each statement of the store."""

import os
from collections.abc import Callable
from pathlib import Path

from django.core.management import execute_from_command_line

from django_mqlite.store.base.statement import Statement


def counted(method: Callable[..., object], descriptor: int) -> Callable[..., object]:
    def call(*args: object, **kwargs: object) -> object:
        os.write(descriptor, b".")
        return method(*args, **kwargs)

    return call


if __name__ == "__main__":
    with Path(os.environ["MQLITE_BENCHMARK_DIRECTORY"], "statements").open("ab") as file:
        Statement.rows = counted(Statement.rows, file.fileno())
        Statement.run = counted(Statement.run, file.fileno())
        execute_from_command_line()
