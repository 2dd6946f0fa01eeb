"""Validation and defaults of the engine's OPTIONS."""

import re
from collections.abc import Mapping
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from ..timing import seconds_in
from ..utils.foreign_code import safe_repr
from ..utils.validation import integer_from_text, suggestion
from .statements import journal_mode_in

DEFAULTS: Mapping[str, Any] = {
    "timeout": 5.0,
    "journal_mode": "WAL",
    "synchronous": "FULL",
    "fullfsync": True,
    "journal_size_limit": 64 * 1024 * 1024,
}
PASSED_THROUGH = (
    "cached_statements",
    "check_same_thread",
    "detect_types",
    "init_command",
    "transaction_mode",
)
"""Options that Django and the driver validate themselves."""

PRAGMAS = ("synchronous", "fullfsync", "journal_size_limit")
"""The options that are set as pragmas. Only macOS needs `fullfsync`; other systems ignore it."""

SECURE_DELETE = "PRAGMA secure_delete = ON"
"""Only some builds overwrite deleted rows by default. In others, they reach every backup."""

TRANSACTION_MODE = "IMMEDIATE"
"""The default `transaction_mode`."""

CHOICES: Mapping[str, tuple[str, ...]] = {
    "journal_mode": ("WAL", "DELETE", "TRUNCATE", "PERSIST", "MEMORY", "OFF"),
    "synchronous": ("OFF", "NORMAL", "FULL", "EXTRA"),
}

OWN_COMMAND = re.compile(r"PRAGMA journal_mode=WAL; PRAGMA synchronous=\w+; PRAGMA fullfsync=")


def with_defaults(options: Mapping[str, Any], where: str) -> dict[str, Any]:
    """Return `options` with defaults; raise ImproperlyConfigured for an invalid option."""
    known = {*DEFAULTS, *PASSED_THROUGH}
    for name in options:
        if name not in known:
            raise ImproperlyConfigured(f"{where} has no option {name!r}{suggestion(name, known)}")
    merged = {**DEFAULTS, **options}
    if _initial_journal_mode(options):  # the default must not undo it
        merged["journal_mode"] = options.get("journal_mode")
    for name, choices in CHOICES.items():
        merged[name] = _choice(merged[name], choices, f"{where}[{name!r}]")
    merged["timeout"] = _timeout(merged["timeout"], f"{where}['timeout']")
    if not isinstance(merged["fullfsync"], bool):
        raise ImproperlyConfigured(
            f"{where}['fullfsync'] must be True or False, not {merged['fullfsync']!r}"
        )
    limit = merged["journal_size_limit"] = integer_from_text(merged["journal_size_limit"])
    _check_limit(limit, f"{where}['journal_size_limit']")
    return merged


def asks_for_wal(options: Mapping[str, Any]) -> bool:
    """Return whether the OPTIONS of any engine choose WAL mode explicitly."""
    return str(options.get("journal_mode") or _initial_journal_mode(options)).upper() == "WAL"


def has_own_options(options: Mapping[str, Any]) -> bool:
    """Return whether the OPTIONS contain the `init_command` of sqlite_options()."""
    return OWN_COMMAND.search(str(options.get("init_command", ""))) is not None


def _initial_journal_mode(options: Mapping[str, Any]) -> str | None:
    return journal_mode_in(str(options.get("init_command", "")))


def _choice(value: Any, choices: tuple[str, ...], where: str) -> str | None:
    """Return the choice in upper case; None means SQLite's default."""
    if value is None:
        return None
    if not isinstance(value, str) or value.upper() not in choices:
        raise ImproperlyConfigured(
            f"{where} must be None or one of {', '.join(choices)}, not {value!r}"
        )
    return value.upper()


def _timeout(value: Any, where: str) -> float:
    seconds: Any = seconds_in(value) if isinstance(value, str) else value
    is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool)
    if not is_number or not 0 <= seconds <= 24 * 3600:  # NaN fails this as well
        raise ImproperlyConfigured(f"{where} must be 0 to 86400 seconds, not {safe_repr(value)}")
    return float(seconds)


def _check_limit(value: Any, where: str) -> None:
    is_number = isinstance(value, int) and not isinstance(value, bool)
    if value is not None and (not is_number or not -1 <= value < 2**63):
        raise ImproperlyConfigured(f"{where} must be a number of bytes, -1 or None, not {value!r}")
