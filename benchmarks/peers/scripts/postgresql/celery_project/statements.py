"""The statements in PostgreSQL's log. Several statements in one query string count as one."""

import os
import re
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from django.db import connection

# PostgreSQL indents the further lines of an entry with a tab.
ENTRY = re.compile(r"(\S+) \S+ \[(\d+)\] LOG:  (?:statement|execute \S+): (.*(?:\n\t.*)*)")
LITERAL = re.compile(r"'(?:[^']|'')*'|(?<![\w$])\d+(?:\.\d+)?")


class Statement(NamedTuple):
    time: str
    pid: str
    sql: str


@contextmanager
def server_log():
    """Yield a list that receives the statements that the server logs during the block."""
    with connection.cursor() as cursor:
        data = Path(cursor.execute("SHOW data_directory").fetchone()[0])
    statements = []
    with data.with_name("log").open(encoding="utf-8") as log:
        log.seek(0, os.SEEK_END)
        yield statements
        for time, pid, sql in ENTRY.findall(log.read()):
            statements.append(Statement(time, pid, " ".join(LITERAL.sub("?", sql).split())))


def write_listing(path, quiet, busy, bursts):
    """Write the counts of each statement, and then the statements that followed each call."""
    without, with_tasks = (Counter(entry.sql for entry in period) for period in (quiet, busy))
    added = {sql: with_tasks[sql] - without[sql] for sql in with_tasks | without}
    lines = ["per task  idle  statement"]
    lines += [
        f"{added[sql] / len(bursts):8.1f}  {without[sql]:4}  {sql}"
        for sql in sorted(added, key=added.get, reverse=True)
    ]
    for number, burst in enumerate(bursts, start=1):
        lines += [f"\nCall {number}: time, server process, statement", *map("  ".join, burst)]
    Path(path).write_text("\n".join(lines) + "\n", encoding="utf-8")
