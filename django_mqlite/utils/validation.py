"""Validation of arguments, names and options; each error names the argument and its value."""

import re
from collections.abc import Iterable, Mapping, Sequence
from difflib import get_close_matches
from typing import Any

from .foreign_code import safe_repr

MAX_INTEGER = 2**63 - 1
MAX_TEXT = 1024

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")

QUEUE_NAME = re.compile(r"(?!.{129})[A-Za-z0-9](?:[A-Za-z0-9._-]|:(?=[A-Za-z]))*")
"""A colon must precede a letter, because `--queues mail:2` gives the queue mail two threads."""

OPTION_NAMES = {
    "max_delivery_count": "max_attempts",
    "dead_letter_on_expire": "fail_on_expire",
    "dlq_max_age": "failed_max_age",
    "dlq_max_count": "failed_max_count",
    "dlq_max_bytes": "failed_max_bytes",
}
"""The options whose column and HTTP field have another name, by that name."""


def checked_text(
    value: object, name: str, *, min_length: int = 1, max_length: int = MAX_TEXT
) -> str:
    """Return a plain str of `min_length` to `max_length` characters that a database can store.

    Raises TypeError for other types, and ValueError for a wrong length, NUL or a lone surrogate.
    """
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {safe_repr(value)}")
    if not min_length <= len(value) <= max_length:
        raise ValueError(
            f"{name} must have {min_length} to {max_length} characters, not {len(value)}"
        )
    if "\0" in value:
        raise ValueError(f"{name} must not contain NUL characters: {safe_repr(value)}")
    if not value.isascii() and (size := len(encode_text(value, name))) > 2 * max_length:
        # A PostgreSQL index entry cannot exceed 2,704 bytes.
        raise ValueError(f"{name} must have at most {2 * max_length} bytes as UTF-8, not {size}")
    return str.__str__(value)


def optional_text(value: object, name: str) -> str | None:
    """Return None, or what checked_text() returns."""
    return None if value is None else checked_text(value, name)


def checked_error_class(value: object) -> str:
    """Return the name of a class; raise ValueError for a path, which would match no message."""
    name = checked_text(value, "error_class")
    if "." in name:
        raise ValueError(
            f"error_class is the name of a class without its module: {name.rpartition('.')[2]!r}, "
            f"not {name!r}."
        )
    return name


def optional_error_class(value: object) -> str | None:
    """Return None, or what checked_error_class() returns."""
    return None if value is None else checked_error_class(value)


def encode_text(text: str, name: str) -> bytes:
    """Return the text as UTF-8; raise ValueError for lone surrogates."""
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise ValueError(f"{name} must not contain lone surrogates: {safe_repr(text)}") from error


def codec_name(name: str) -> str | None:
    """Return the ASCII spelling of an encoding's name, or None if the encoding is unknown.

    Python deprecates non-ASCII names, but a stored content type may have `charset=“cp1252”`.
    Python reads non-ASCII characters as separators, so hyphens select the same codec.
    """
    name = name if name.isascii() else re.sub(r"[^\x00-\x7f]", "-", name).strip("-")
    try:
        "a".encode(name)
    except LookupError, ValueError:
        return None
    return name


def checked_integer(
    value: object, name: str, *, minimum: int = 1, maximum: int = MAX_INTEGER
) -> int:
    """Return a plain int from `minimum` to `maximum`; raise TypeError or ValueError otherwise."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {safe_repr(value)}")
    if not minimum <= value <= maximum:
        raise ValueError(f"{name} must be between {minimum} and {maximum}, not {safe_repr(value)}")
    return int(value)


def clamped(id: int) -> int:
    """Return `id`, or the nearest number that SQLite can hold."""
    return min(max(id, -MAX_INTEGER - 1), MAX_INTEGER)


def checked_id(value: object, name: str = "id") -> int:
    """Return a sequence number, clamped to the range of SQLite's integers."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {safe_repr(value)}")
    return clamped(int(value))


def checked_ids(values: object, name: str = "ids") -> list[int]:
    """Return sequence numbers without duplicates, in the given order."""
    if isinstance(values, str | bytes) or not isinstance(values, Iterable):
        raise TypeError(f"{name} must be a sequence of ints, not {safe_repr(values)}")
    return list(dict.fromkeys(checked_id(value, f"each of {name}") for value in values))


def checked_name(name: object, kind: str = "queue") -> str:
    """Return `name`; raise ValueError if it is not a valid name of a queue or another `kind`.

    Names are used in URLs, command lines and file names, so they only contain characters that need
    no quoting there.
    """
    pattern = QUEUE_NAME if kind == "queue" else NAME
    if not isinstance(name, str) or not pattern.fullmatch(name):
        raise ValueError(
            f"Invalid {kind} name {safe_repr(name)}: use 1 to 128 letters, digits, "
            '".", "_" or "-", starting with a letter or digit'
        )
    return str.__str__(name)


def checked_choice(value: object, name: str, choices: Sequence[str]) -> str:
    """Return the value as a str; raise ValueError if it is not one of the choices."""
    if value not in choices:
        raise ValueError(f"{name} must be one of {', '.join(choices)}, not {safe_repr(value)}")
    return str(value)


def is_dotted_path(value: object) -> bool:
    """Return whether the value has the form of an import path, such as "shop.tasks.report"."""
    return isinstance(value, str) and all(part.isidentifier() for part in value.split("."))


def check_options(raw: object, known: Iterable[str], where: str) -> None:
    """Raise TypeError unless `raw` is a mapping, and ValueError if it has an unknown option."""
    if not isinstance(raw, Mapping):
        raise TypeError(f"{where} must be a dict, not {safe_repr(raw)}")
    for mistake in unknown_options(raw, known, where):
        raise ValueError(mistake)


def unknown_options(raw: Iterable[Any], known: Iterable[str], where: str) -> list[str]:
    """Return an error for each unknown option, with a suggestion."""
    return [
        f"{where} has no option {safe_repr(name)}{suggestion(name, known)}"
        for name in raw
        if name not in known
    ]


def suggestion(name: object, known: Iterable[str]) -> str:
    """Return the end of an error about an unknown name: a similar name, or all known names."""
    similar = _similar(name, known)
    return f"; did you mean {similar!r}?" if similar else f"; known: {', '.join(sorted(known))}"


def suggestion_sentence(name: object, known: Iterable[str]) -> str:
    """Return a sentence with a similar name, with a leading space; '' if there is none."""
    similar = _similar(name, known)
    return f" Did you mean {similar!r}?" if similar else ""


def _similar(name: object, known: Iterable[str]) -> str | None:
    """Return the option for a column's name, or else the most similar name, whatever its case."""
    by_lower, lower = {str(option).lower(): option for option in known}, str(name).lower()
    if (option := OPTION_NAMES.get(lower)) in by_lower:
        return by_lower[option]
    similar = get_close_matches(lower, list(by_lower), n=1)
    return by_lower[similar[0]] if similar else None


def integer_from_text(value: Any) -> Any:
    """Return the int of a text such as "10" from the environment; return other values unchanged."""
    is_integer = isinstance(value, str) and re.fullmatch(r"[+-]?[0-9]{1,20}", value.strip())
    return int(value) if is_integer else value
