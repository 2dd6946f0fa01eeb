"""Read the root tokens from the environment, the settings and a file."""

import json
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from unicodedata import category

from django.core.exceptions import ImproperlyConfigured

from ..conf import get_settings
from ..utils.foreign_code import get_logger

logger = get_logger("django_mqlite.http")

OFF = "off"
"""The value of MQLITE_TOKENS that turns authentication off."""

MIN_LENGTH = 16

WORDS = frozenset(
    {
        *("true", "yes", "y", "on", "1", "enable", "enabled"),
        *("false", "no", "n", OFF, "0", "disable", "disabled"),
        *("none", "null", "nil", "undefined", "unset", "empty", "bearer", "-e"),
    }
)
"""Values that are meant as a switch, or that a template writes for a missing secret. In dash,
`echo -e "# comment"` also writes its option."""

NOT_A_SECRET = re.compile(r"[\W_]*|(?:#|;|//)\s.*|\$[A-Z_]+|\$\{.*\}|\{\{.*\}\}", re.DOTALL)
"""Punctuation, a comment, or a variable that was not expanded."""

COMMENT = re.compile(r"(?:^|\s)(?:#|(?:;|//)(?:\s|$)).*")
BYTE_ORDER_MARK = "\ufeff"

LINE_END = re.compile(r"\r\n?|\n")
"""splitlines() also splits at a form feed, which would make the rest of a comment a token."""

INVISIBLE = ("Cc", "Cf", "Zl", "Zp")
"""Unicode categories. Before a "#", such a character would make the comment a token."""

BROKEN_COMMENT = re.compile(r"(?:\\\w+|\^\[)\[[\d;]*[mK]|\[\d[\d;]*m|.*#\s")
"""A color code whose escape character is spelled out or lost, or any text just before "# "."""

ADVICE = "Create a token with `python -c 'import secrets; print(secrets.token_hex())'`."


def configured_tokens() -> tuple[bytes, ...] | None:
    """Return the tokens of MQLITE_TOKENS, or else of the settings; None for no authentication."""
    raw = os.environ.get("MQLITE_TOKENS")
    if raw is None:
        return _checked(get_settings().tokens, "MQLITE['TOKENS']")
    if raw.strip().lower() == OFF:
        return None
    tokens = _checked(raw.split(","), "MQLITE_TOKENS")
    if not tokens:
        raise ImproperlyConfigured(
            "MQLITE_TOKENS is set but has no token: set it to a comma-separated list of tokens, or "
            "to off for no authentication, or unset it."
        )
    return tokens


def tokens_in(path: Path) -> tuple[bytes, ...]:
    """Return the tokens of a file, one per line; raise ImproperlyConfigured if it has none."""
    tokens = _checked(_lines_without_comments(path), f"the tokens file {path}")
    if not tokens:
        raise ImproperlyConfigured(f"The tokens file {path} has no token; write one on each line.")
    return tokens


def _lines_without_comments(path: Path) -> Iterator[str]:
    try:
        content = path.read_bytes()
    except OSError as error:
        raise ImproperlyConfigured(f"Could not read the tokens file {path}: {error}.") from error
    text = content.decode(json.detect_encoding(content), "replace")  # PowerShell writes UTF-16
    for number, line in enumerate(LINE_END.split(text.replace(BYTE_ORDER_MARK, "")), 1):
        token = COMMENT.sub("", line).strip()
        if "\0" in token or "\N{REPLACEMENT CHARACTER}" in token:
            raise ImproperlyConfigured(
                f"Line {number} of the tokens file {path} has an unknown encoding: save the file "
                "as UTF-8."
            )
        if hidden := [c for c in token.expandtabs() if category(c) in INVISIBLE]:
            raise ImproperlyConfigured(
                f"Line {number} of the tokens file {path} has the control character "
                f"U+{ord(hidden[0]):04X}: save the file as plain text, without color codes."
            )
        if BROKEN_COMMENT.match(token):
            raise ImproperlyConfigured(
                f"Line {number} of the tokens file {path} has a color code or a comment inside its "
                'token: remove the code, or put a space between the token and "#".'
            )
        yield token


def _checked(texts: Iterable[str], where: str) -> tuple[bytes, ...]:
    """Return the tokens; raise ImproperlyConfigured for one that is not meant as a secret."""
    tokens = [token for text in texts if (token := text.replace(BYTE_ORDER_MARK, "").strip())]
    for number, token in enumerate(tokens, 1):
        unquoted = token.strip("'\"")
        if unquoted.lower() in WORDS or NOT_A_SECRET.fullmatch(unquoted):
            raise ImproperlyConfigured(
                f"Token {number} of {where} is a word such as false, a comment or a placeholder, "
                f"and anybody who guesses it would have every right. {ADVICE} To require no key, "
                "set the environment variable MQLITE_TOKENS to off."
            )
        if len(token) < MIN_LENGTH:
            logger.warning(
                "token %d of %s has fewer than %d characters and may be guessed. %s",
                *(number, where, MIN_LENGTH, ADVICE),
            )
    return tuple(token.encode() for token in tokens)
