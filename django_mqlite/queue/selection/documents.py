r"""SQL expressions for stored bytes and JSON, which do not fail on a damaged row.

PostgreSQL refuses `\u0000` and lone surrogates in JSON, and SQLite ends a string at `\u0000`.
So both a document and the value that it is compared with get other characters in their place.
"""

import re
from collections.abc import Iterable
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import BooleanField, Func, Q, Value

MAX_LEVELS = 110
"""Deeper documents count as damaged on PostgreSQL. The arguments of a task have at most 100."""

STRING = r'"(?:[^"\\\x01-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*"'
SCALAR = r"true|false|null|-?(?:0|[1-9][0-9]{0,255})(?:\.[0-9]{1,255})?(?:[eE][+-]?[0-9]{1,3})?"
"""The digits are limited, because PostgreSQL raises an error for a huge number."""
CONTAINER = r"\[(?:[\x01\x02](?:,[\x01\x02])*)?\]|\{(?:\x01:[\x01\x02](?:,\x01:[\x01\x02])*)?\}"


def readable(text: str) -> str:
    """Return SQL for the JSON text without the escapes that a database cannot decode."""
    return rf"replace(replace(replace({text}, '\u0000', '\uffff'), '\ud', '\ue'), '\uD', '\ue')"


def as_jsonb(data: str) -> str:
    """Return PostgreSQL's SQL that parses valid bytes. Unlike UTF-8, Latin-1 decodes any byte."""
    return readable(f"convert_from({data}, 'LATIN1')") + "::jsonb"


# Before version 16, PostgreSQL cannot test a text for being JSON. So this replaces each string with
# U+0001, and each other value with U+0002, innermost first, until only one value is left.
IS_JSON = rf"""CASE WHEN position('\x00'::bytea IN data) + position('\x01'::bytea IN data)
                        + position('\x02'::bytea IN data) = 0 THEN EXISTS (
    WITH RECURSIVE reduced (rest, level) AS (
        SELECT translate(regexp_replace(regexp_replace(convert_from(data, 'LATIN1'),
                   '{STRING}', chr(1), 'g'), '{SCALAR}', chr(2), 'g'), E' \t\r\n', ''), 0
         UNION ALL
        SELECT regexp_replace(rest, '{CONTAINER}', chr(2), 'g'), level + 1
          FROM reduced WHERE level < {MAX_LEVELS} AND rest ~ '{CONTAINER}')
    SELECT 1 FROM reduced WHERE rest = chr(2)) END"""


class Condition(Func):
    """A condition with SQL for each database, in which `$0`, `$1` and so on are the arguments."""

    output_field = BooleanField()
    sqlite: str
    postgresql: str

    def as_sql(self, compiler: Any, connection: BaseDatabaseWrapper, **context: Any) -> Any:  # type: ignore[override]
        arguments = [compiler.compile(source) for source in self.get_source_expressions()]
        sql, *parts = re.split(r"\$(?=[0-9])", getattr(self, connection.vendor))
        params = []
        for part in parts:
            argument, values = arguments[int(part[0])]
            sql += argument + part[1:]
            params += values
        return f"({sql})", tuple(params)


class If(Condition):
    """If(condition, then, otherwise): unlike AND, it fixes the order of evaluation."""

    sqlite = postgresql = "CASE WHEN $0 THEN $1 ELSE $2 END"


def any_of(conditions: Iterable[Any]) -> Q:
    """Return the condition that one of these is true."""
    return Q(*conditions, _connector=Q.OR)


class Contains(Condition):
    """Contains(expression, bytes): false for NULL."""

    sqlite = "coalesce(instr(CAST($0 AS BLOB), $1), 0) > 0"
    postgresql = "coalesce(position($1::bytea IN convert_to($0::text, 'UTF8')), 0) > 0"


class BodyContains(Contains):
    """The same for bytes, which need not be text."""

    postgresql = "position($1::bytea IN $0) > 0"


def body_contains(text: str) -> Q:
    """Return the condition that the body has exactly this text."""
    return Q(BodyContains("body", Value(text.encode())))


class InDocument(Condition):
    """InDocument(bytes, condition): the condition reads them as `document`; false if not JSON."""

    sqlite = f"""EXISTS (
        SELECT 1 FROM (SELECT {readable("CAST($0 AS TEXT)")} AS document)
         WHERE CASE WHEN json_valid(document) THEN $1 END)"""
    # The OFFSET keeps the planner from parsing the document once for each use.
    postgresql = f"""EXISTS (
        SELECT 1 FROM (SELECT CASE WHEN {IS_JSON} THEN {as_jsonb("data")} END AS document
                         FROM (SELECT $0 AS data OFFSET 0) AS stored OFFSET 0) AS parsed
         WHERE document IS NOT NULL AND $1)"""
