"""Search every table of the package for a text."""

import json
from base64 import b64decode

from django.db import connection

from django_mqlite.store.base.rows import MessageRow
from tests.support.engines import execute

TEXTS = ("ann@example.com", 'The "Best" Shop', "Müller")

BINARY = (bytes, memoryview)


def tables_with(text):
    """Return the names of the tables that have the text, however often JSON has escaped it."""
    tables = [name for name in connection.introspection.table_names() if name.startswith("mqlite_")]
    return {name for name in tables if text in _contents(name)}


def _contents(table):
    values = [value for row in execute(connection, f"SELECT * FROM {table}") for value in row]
    if table == "mqlite_receive_attempts":
        copies = execute(connection, f"SELECT deleted FROM {table} WHERE deleted IS NOT NULL")
        values += [b64decode(MessageRow(*row).body) for (j,) in copies for row in json.loads(j)]
    texts = (bytes(v).decode(errors="replace") if isinstance(v, BINARY) else str(v) for v in values)
    return " ".join(texts).replace("\\", "").replace("u00fc", "ü")
