"""Find a text as whole words and in any case, however JSON, repr() or a URL has escaped it."""

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any
from unicodedata import normalize
from urllib.parse import unquote

ESCAPE = re.compile(r"\\+(?:u([0-9a-fA-F]{4})|x([0-9a-fA-F]{2})|([bfnrt]))?")

SPACED = r"[^\W\u0e00-\u0eff\u2e80-\ud7af]"
"""A character of a word, except in the scripts of East Asia, which put no space before a name."""


class Words:
    """A text that does not match within a longer word, nor an address within a longer address."""

    def __init__(self, text: str) -> None:
        self._text = _folded(text.strip())
        if not any(map(str.isalnum, self._text)):
            raise ValueError(f"text must contain a letter or a digit, not only {text!r}.")
        before, after = f"(?<!{_continuing(self._text[0])})", f"(?!{_continuing(self._text[-1])})"
        if "@" in self._text.strip("@"):
            before, after = f"{before}(?<!{SPACED}[-.+'])", f"{after}(?![-.]{SPACED})"
        self._pattern = re.compile(before + re.escape(self._text) + after)
        self.ascii_parts = sorted({*re.findall("[a-z0-9]+", self._text)}, key=len, reverse=True)
        """The runs of letters and digits that no escape changes, longest first."""

    def are_in(self, texts: Iterable[str]) -> bool:
        """Return whether one of the texts has the words: as it is, in a quoted value or a URL."""
        return any(
            self._search(text)
            or ("\\" in text and self._search(_unescaped(text)))
            or ("%" in text and self._search(unquote(text)))
            for text in texts
        )

    def _search(self, text: str) -> bool:
        text = _folded(text)
        return self._text in text and self._pattern.search(text) is not None

    def are_part_of(self, text: str) -> bool:
        """Return whether the text has the words, even within longer ones."""
        return self._text in _folded(text)

    def are_in_stored(self, stored: str | bytes | None) -> bool:
        """Return whether a column has the words; if it is JSON, in a key or a value."""
        return stored is not None and self.are_in(texts_in(parsed(stored)))

    def removed_from(self, value: Any) -> Any:
        """Return the JSON value with "..." instead of each key or value that has the words."""
        if isinstance(value, dict):
            return {self.removed_from(key): self.removed_from(item) for key, item in value.items()}
        if isinstance(value, list):
            return list(map(self.removed_from, value))
        return "..." if self.are_in(texts_in(value)) else value


def parsed(stored: str | bytes) -> Any:
    """Return the value of a JSON text, or else the text."""
    text = stored if isinstance(stored, str) else str(stored, errors="replace")
    try:
        return json.loads(text, parse_int=str, parse_float=str)
    except ValueError, RecursionError:
        return text


def texts_in(value: object) -> Iterator[str]:
    """Yield the keys, strings and numbers of a JSON value."""
    pending = [value]
    while pending:
        match pending.pop():
            case dict() as items:
                pending += [*items, *items.values()]
            case list() as items:
                pending += items
            case str() | int() | float() as item if not isinstance(item, bool):
                yield str(item)


def _folded(text: str) -> str:
    return normalize("NFC", text).lower().replace("ς", "σ")  # noqa: RUF001 - the final sigma


def _continuing(character: str) -> str:
    """Return the pattern of a neighbor with which the character is part of a longer word."""
    return SPACED if re.match(SPACED, character) else r"\w" if character.isalnum() else "(?!)"


def _unescaped(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        code = escape[1] or escape[2]
        return chr(int(code, 16)) if code else " " * bool(escape[3])

    halves = ESCAPE.sub(character, text).encode("utf-16", "surrogatepass")
    return halves.decode("utf-16", "replace")
