"""Patterns that recognize the statements that take the write lock.

The driver does not report whether a statement writes. A write that no pattern matches is still
correct, but other threads then wait for it as they do for another process. A read must never match,
because it would wait for writers.
"""

import re

_GAP = r"(?> \s+ | \ufeff | --[^\n]* | /\*.*?\*/ )"
"""White space or a comment."""

_TOKEN = rf"""(?> {_GAP} | '[^']*' | "[^"]*" | `[^`]*` | \[[^]]*] | [:@]?[\w$]+ | . )"""
"""A token, so that a keyword is not found inside a string, a name or a comment."""

_PRAGMA = rf"PRAGMA {_GAP}+ (?: \w+\. )?"


def _beginning_with(pattern: str) -> re.Pattern[str]:
    return re.compile(rf"(?: {_GAP} | ; )* (?: {pattern} )", re.IGNORECASE | re.DOTALL | re.VERBOSE)


WRITE = _beginning_with(
    rf"""
      (?: INSERT | UPDATE | DELETE | REPLACE | CREATE | DROP | ALTER | ANALYZE | REINDEX ) \b
    | BEGIN {_GAP}+ (?: IMMEDIATE | EXCLUSIVE ) \b
    | WITH \b (?= .* (?: INSERT | UPDATE | DELETE | REPLACE ) \b )  # a quick test, for long reads
      {_TOKEN}*? (?: INSERT | UPDATE | DELETE | REPLACE {_GAP}+ INTO ) (?! [\w$] )
    | VACUUM \b (?! {_TOKEN}*? INTO \b )
    | {_PRAGMA} (?: incremental_vacuum \b | (?: user_version | application_id ) \s* [=(] )
    """
)
"""These need the write lock, so they wait for their turn first."""

ORDINARY = _beginning_with(
    rf"""
      (?: SELECT | INSERT | UPDATE | DELETE | REPLACE | WITH | VALUES
        | BEGIN | COMMIT | END | ROLLBACK | SAVEPOINT | RELEASE ) \b
    | {_PRAGMA} \w+ $
    """  # noqa: S608 - a pattern
)
"""These leave no setting, temporary table or attached database on their connection."""

COMMIT = _beginning_with(r"(?: COMMIT | END ) \b")

NEUTRAL = _beginning_with(r"(?: SAVEPOINT | RELEASE | ROLLBACK | PRAGMA ) \b")
"""These neither read nor write, so a transaction that has executed nothing else can still wait."""

CHECKPOINT = _beginning_with(
    rf"""{_PRAGMA} wal_checkpoint [\s=('"]+ (?: FULL | RESTART | TRUNCATE ) \b"""
)
"""These checkpoints take the write lock and wait for readers, but only with SQLite's own wait."""

SETS_JOURNAL_MODE = _beginning_with(rf"""{_PRAGMA} journal_mode \s* [=(] [\s'"]* (\w+)""")
"""This may create or delete the WAL. The group is the mode."""

MAY_NOT_LOCK = re.compile(r"\b(TEMP(ORARY)?|IF\s+(NOT\s+)?EXISTS)\b", re.IGNORECASE)
"""A write with these words may create the connection's first temporary table, or do nothing."""


def journal_mode_in(script: str) -> str | None:
    """Return the last journal mode that the statements set, in upper case."""
    matches = filter(None, map(SETS_JOURNAL_MODE.match, reversed(script.split(";"))))
    return next((match[1].upper() for match in matches), None)
