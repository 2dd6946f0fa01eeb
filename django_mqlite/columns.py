"""The SQL for the columns of documents, which differ from what Django expects.

A document is stored as the text that was written. Expressions get a value that JSON operators
accept.
"""

import json
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any

from django.db.models import F, Func, Value
from django.db.models.expressions import Col
from django.db.models.fields.json import KeyTransform


@cache
def built_by(build: Callable[[Any, Any, Any], Any], lookup: Any) -> Any:
    """Return a lookup that calls `build(lookup, lhs, rhs)`. mypy and django-filter need a class."""
    methods = {"__new__": lambda _, lhs, rhs: build(lookup, lhs, rhs)}
    return type(lookup.__name__, (lookup,), methods)


def stored(column: Any) -> Any:
    """Return a column as it is stored, and any other expression unchanged."""
    return Col(column.alias, column.target) if isinstance(column, Col) else column


class Stored(F):
    """A reference to a column as it is stored, for SQL that must accept a damaged document."""

    def resolve_expression(self, *args: Any, **options: Any) -> Any:
        return stored(super().resolve_expression(*args, **options))


class DocumentColumn(Col):
    r"""A document for JSON operators, with U+FFFD for the characters that they cannot decode.

    One such character would make a query fail on PostgreSQL, and end its string on SQLite. An
    escaped backslash is first spelled `\u005c`, so that every backslash begins an escape.
    """

    UNDECODABLE = r"\\u0000|\\ud[89ab]..(?!\\ud[c-f])|(?<!\\ud[89ab]..)\\ud[c-f].."

    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        sql, params = self.as_sql(compiler, connection)
        if self.target.is_jsonb:  # type: ignore[attr-defined]
            return sql, params
        return (
            f"regexp_replace(replace({sql}::text, %s, %s), %s, %s, 'gi')::jsonb",
            [r"\\", r"\u005c", self.UNDECODABLE, r"\\ufffd"],
        )

    def as_sqlite(self, compiler: Any, connection: Any) -> Any:
        sql, params = self.as_sql(compiler, connection)
        text = rf"replace(replace({sql}, '\\', '\u005c'), '\u0000', char(65533))"
        return rf"json(replace({text}, '\u005c', '\\'))", params

    def select_format(self, compiler: Any, sql: str, params: Any) -> Any:
        """Read the stored text: psycopg would parse a JSON column, and Django parses it again."""
        if compiler.query.subquery:
            return sql, params
        sql, params = self.as_sql(compiler, compiler.connection)
        return f"{sql}::text" if compiler.connection.vendor == "postgresql" else sql, params


def is_null(lookup: Any, document: Any, value: Any) -> Any:
    """Return the lookup `isnull`, which need not read the document."""
    return lookup(stored(document), value)


def key_of(key: str, document: Any) -> KeyTransform:
    return KeyTransform(key, _with_escaped_keys(document, [key]))


def has_keys(lookup: Any, document: Any, keys: Any) -> Any:
    names = keys if isinstance(keys, list | tuple | set) else [keys]
    return lookup(_with_escaped_keys(document, names), keys)


def _with_escaped_keys(document: Any, keys: Iterable[Any]) -> Any:
    """Spell the keys as Django's paths do, because SQLite before 3.45 compares their spellings."""
    if isinstance(document, KeyTransform):
        return KeyTransform(document.key_name, _with_escaped_keys(document.lhs, keys))
    for key in keys:
        if isinstance(key, str) and not key.isascii():
            spellings = Value(json.dumps(key, ensure_ascii=False)), Value(json.dumps(key))
            document = _Respelled(document, *spellings, output_field=document.output_field)
    return document


class _Respelled(Func):
    function = "replace"

    def as_postgresql(self, compiler: Any, connection: Any) -> Any:
        return compiler.compile(self.get_source_expressions()[0])
