"""Mask the values of the keys that MQLITE["ADMIN_MASKED_KEYS"] or sensitive_variables() names.

If the web process has not imported a task, all its positional arguments are masked, because their
names are unknown. In a text, a value is masked up to its closing quote or the end of the line.

The body of a Celery task also contains signatures, the calls that follow it. Celery may put
arguments before theirs, so a positional one is masked if it could belong to a masked parameter.
"""

import json
import re
from base64 import b64decode
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from inspect import Parameter
from itertools import islice
from typing import Any

from ...message import CELERY, TASK
from ...queue.support.task_names import parameters_of
from ...utils.json_walk import walk

MASK = "********"

MIN_SECRET_LENGTH = 4
"""A shorter value, such as 1, is part of too many texts to be masked in all of them."""

MAX_SECRETS = 100
"""The most values of one body that are searched for in texts."""

CELERY_REPRS = ("argsrepr", "kwargsrepr")
"""Headers that repeat the arguments as text. They are cut off anywhere, even within a secret."""

CELERY_MAPS = ("celery.map", "celery.starmap", "celery.chunks")
"""Celery's tasks whose argument `it` has the positional arguments of other calls."""

QUOTED = r"""b?"(?:[^"\\\n]|\\.)*"|b?'(?:[^'\\\n]|\\.)*'"""


class KeyMask:
    """The mask of one message: it hides the values of the keys, also where a text quotes them."""

    def __init__(
        self,
        names: Sequence[str],
        body: Any,
        *,
        task: str | None,
        is_celery: bool = False,
        whole: Iterable[str] = (),
    ) -> None:
        """`body` is the decoded body, and `task` the path of the task that it calls, if any.

        `names` match any part of a key, and those in `whole` only a whole word.
        """
        key = "|".join([*map(re.escape, names), *(rf"\b{re.escape(name)}\b" for name in whole)])
        self._key = re.compile(key, re.IGNORECASE)
        self._assignment = re.compile(
            rf"""((?:{key})[\w-]{{0,64}}[\\"'\]]{{0,4}} *[:=>]+[ \t]*)({QUOTED}|.+)""",
            re.IGNORECASE,
        )
        self._body = body
        secrets: list[object] = []
        if is_celery:
            self._body = self._celery_calls(body, secrets, is_message=True)
        elif task is not None and isinstance(body, dict):
            self._body = self._call(body, task, TASK, secrets)
        secrets += self._values_of_keys(body)
        self.has_secrets = bool(secrets)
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

    def _call(
        self,
        call: dict[str, Any],
        task: str,
        content_type: str,
        secrets: list[object],
        *,
        is_partial: bool = False,
    ) -> dict[str, Any]:
        """Move the positional arguments whose name is masked or unknown to `secrets`."""
        if not isinstance(args := call.get("args"), list):
            return call
        hidden: set[int] = set()
        for parameters in parameters_of(task, content_type, len(args)):
            names = _argument_names(parameters, len(args))
            masked = [i for i, name in enumerate(names) if self._key.search(name)]
            hidden.update(range(max(masked) + 1) if is_partial and masked else masked)
            hidden.update(range(len(names), len(args)))
        secrets += [item for i, item in enumerate(args) if i in hidden]
        return {**call, "args": [MASK if i in hidden else item for i, item in enumerate(args)]}

    def _celery_calls(self, value: Any, secrets: list[object], *, is_message: bool = False) -> Any:
        """Apply _call() to the call of a Celery message, and to each signature in it."""
        if isinstance(value, list):
            return [self._celery_calls(item, secrets) for item in value]
        if not isinstance(value, dict):
            return value
        named = value.get("headers") if is_message else value
        task = named.get("task") if isinstance(named, dict) else None
        if is_message or isinstance(task, str):
            is_partial = not (is_message or value.get("immutable"))
            value = self._call(value, str(task), CELERY, secrets, is_partial=is_partial)
        if task in CELERY_MAPS and isinstance(kwargs := value.get("kwargs"), dict):
            secrets.append(kwargs.get("it"))
            value = {**value, "kwargs": {**kwargs, "it": MASK}}
        return {
            key: MASK if key in CELERY_REPRS else self._celery_calls(item, secrets)
            for key, item in value.items()
        }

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


def _argument_names(parameters: Sequence[Parameter], count: int) -> list[str]:
    """Return the names of the first positional arguments."""
    names: list[str] = []
    for parameter in parameters:
        if parameter.kind == parameter.VAR_POSITIONAL:
            names += [parameter.name] * count
        elif parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD):
            names.append(parameter.name)
    return names
