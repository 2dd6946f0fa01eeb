"""Mask the values of the keys that MQLITE["ADMIN_MASKED_KEYS"] names.

If the web process has not imported a task, all its positional arguments are masked, because their
names are unknown. In a text, a value is masked up to its closing quote or the end of the line.
"""

import json
import re
import sys
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

from ..utils.foreign_code import signature_of
from ..utils.json_walk import walk

MASK = "********"

MIN_SECRET_LENGTH = 4
"""A shorter value, such as 1, is part of too many texts to be masked in all of them."""

MAX_SECRETS = 100
"""The most values of one body that are searched for in texts."""

QUOTED = r"""b?"(?:[^"\\\n]|\\.)*"|b?'(?:[^'\\\n]|\\.)*'"""


class KeyMask:
    """The mask of one message: it hides the values of the keys, also where a text quotes them."""

    def __init__(self, names: Sequence[str], body: Any, *, task: str | None) -> None:
        """`body` is the decoded body, and `task` the path of the task that it calls, if any."""
        key = "|".join(map(re.escape, names))
        self._key = re.compile(key, re.IGNORECASE)
        self._assignment = re.compile(
            rf"""((?:{key})[\w-]{{0,64}}[\\"'\]]{{0,4}} *[:=>]+[ \t]*)({QUOTED}|.+)""",
            re.IGNORECASE,
        )
        self._body = body
        secrets: list[object] = []
        if task is not None and isinstance(body, dict) and isinstance(body.get("args"), list):
            hidden = self._hidden_positions(task, len(body["args"]))
            secrets = [body["args"][index] for index in sorted(hidden)]
            args = [MASK if index in hidden else item for index, item in enumerate(body["args"])]
            self._body = {**body, "args": args}
        secrets += self._values_of_keys(body)
        leaves = (item for _, item in walk(secrets) if type(item) in (str, int, float))
        texts = (text for text in map(str, leaves) if len(text) >= MIN_SECRET_LENGTH)
        spellings = {form for text in islice(texts, MAX_SECRETS) for form in _spellings(text)}
        self._secrets = sorted(spellings, key=len, reverse=True)

    def body(self) -> Any:
        """Return the masked body."""
        return self.data(self._body)

    def data(self, value: Any) -> Any:
        """Return a masked copy of a JSON value."""
        match value:
            case dict():
                return {
                    key: MASK if self._key.search(key) else self.data(item)
                    for key, item in value.items()
                }
            case list():
                return [self.data(item) for item in value]
            case str():
                return self.text(value)
            case int() | float() if not isinstance(value, bool) and str(value) in self._secrets:
                return MASK
        return value

    def text(self, text: str) -> str:
        """Mask the values from the body, and what follows a key, as in `password=…`."""
        for secret in self._secrets:
            text = text.replace(secret, MASK)
        return self._assignment.sub(rf"\1{MASK}", text)

    def _hidden_positions(self, task: str, count: int) -> set[int]:
        """Return the positions of the arguments whose name is masked or unknown."""
        names = _argument_names(task, count)
        return {i for i in range(count) if i >= len(names) or self._key.search(names[i])}

    def _values_of_keys(self, body: object) -> Iterator[object]:
        """Yield the values of the keys, and what follows a key in the texts outside of them."""
        depth = 0  # of the last value of a key, while the walk is inside it
        for path, item in walk(body):
            if 0 < depth < len(path):
                continue
            is_of_key = path and isinstance(path[-1], str) and self._key.search(path[-1])
            depth = len(path) if is_of_key else 0
            if is_of_key:
                yield item
            elif isinstance(item, str):
                for _key, text in self._assignment.findall(item):
                    yield re.split("[&<]", text)[0].strip("\"' \r")


def _spellings(text: str) -> set[str]:
    """Return the text as it is, as Python and JSON quote it, and as the bytes that it encodes."""
    spellings = {text, repr(text)[1:-1], json.dumps(text)[1:-1]}
    with suppress(ValueError):  # typed arguments store bytes as base64
        if len(data := b64decode(text, validate=True)) >= MIN_SECRET_LENGTH:
            spellings |= {repr(data)[2:-1], data.decode(errors="replace")}
    return spellings


def _argument_names(path: str, count: int) -> list[str]:
    """Return the names of a task's first positional arguments; none if the task is not imported.

    The path comes from a message, so it must not cause an import.
    """
    module, _dot, name = path.rpartition(".")
    task: Any = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    try:
        parameters = list(signature_of(task.func).parameters.values())
        first = int(task.takes_context)
    except (AttributeError, TypeError, ValueError):
        return []
    names: list[str] = []
    for parameter in parameters[first:]:
        if parameter.kind == parameter.VAR_POSITIONAL:
            names += [parameter.name] * count
        elif parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            names.append(parameter.name)
    return names
