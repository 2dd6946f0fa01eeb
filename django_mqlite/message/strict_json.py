"""JSON that decodes to the same value, with errors that name the value it cannot represent."""

import json
import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any, cast

from ..utils.expansion import MAX_STORABLE, check_size, json_parts, once_per_object
from ..utils.foreign_code import safe_repr
from ..utils.json_walk import OBJECTS, path_text, walk

Encoder = type[json.JSONEncoder]

SAVE_FILE = "save it with default_storage.save() or in a model, and pass its name or primary key"

HINTS = {
    "tuple": "pass a list",
    "set": "pass a list",
    "frozenset": "pass a list",
    "datetime": "pass .isoformat()",
    "date": "pass .isoformat()",
    "time": "pass .isoformat()",
    "timedelta": "pass .total_seconds()",
    "Decimal": "pass str(…)",
    "UUID": "pass str(…)",
    "bytes": "pass text, for example base64",
    "__proxy__": "a lazy string: pass str(…) in the intended language",
    "QuerySet": "pass the primary keys",
    "BaseManager": "pass the primary keys",
    "QueryDict": "pass .dict() or dict(….lists())",
    "FieldFile": "pass its .name, or the primary key of its row",
    "File": SAVE_FILE,
    "_IOBase": SAVE_FILE,
    "_TemporaryFileWrapper": SAVE_FILE,
    "PurePath": "pass str(…)",
    "HttpRequest": "pass the values that you need, such as request.user.pk",
    "BaseForm": "pass values of .cleaned_data, or save it and pass the primary key",
    "AnonymousUser": "pass .pk, which is None for an anonymous user",
    "EmailMessage": "send it with django_mqlite.mail.EmailBackend, which queues it",
    **dict.fromkeys(("generator", "map", "filter", "dict_keys", "dict_values"), "pass list(…)"),
}
"""Advice for unsupported values, by the name of their class or of one of its bases."""


def hint_for(value: object) -> str:
    """Return what to pass instead of a value that JSON cannot represent, or ""."""
    kind = value.__class__  # of a lazy object such as request.user, the class that it wraps
    if hasattr(kind, "__members__"):
        return "; pass .value"
    if hasattr(kind, "_meta") and hasattr(value, "pk"):
        return "; pass .pk and load the object later"
    names = (base.__name__ for base in kind.__mro__)
    return next((f"; {HINTS[name]}" for name in names if name in HINTS), "")


def check_form(value: object, name: str, path: Sequence[object]) -> None:
    """Raise TypeError for a QueryDict that would lose values: as a dict, it has only the last."""
    for key, values in _lists_of(value):
        if len(values) > 1:
            raise TypeError(
                f"{path_text(name, path)} has {len(values)} values for {safe_repr(key)}, and only "
                "the last would be stored: pass dict(request.POST.lists()), which has a list for "
                "each key."
            )


def _lists_of(value: Any) -> Iterable[tuple[object, list[object]]]:
    """Return the values of a QueryDict by key. The client uses this module without Django."""
    cls = type(value)
    is_form = isinstance(value, dict) and hasattr(cls, "getlist") and hasattr(cls, "lists")
    return cast("Any", value).lists() if is_form else ()


class _FormFound(Exception):
    """The size check has met such a QueryDict. Ordinary data is not searched a second time."""


def _parts(default: Callable[[Any], Any], value: object) -> Iterable[Any]:
    if type(value) is not dict and any(len(values) > 1 for _, values in _lists_of(value)):
        raise _FormFound
    return json_parts(default, value)


def _strict(encoder: Encoder) -> json.JSONEncoder:
    return encoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


_PLAIN = _strict(json.JSONEncoder)
_PLAIN_PARTS = partial(_parts, _PLAIN.default)

CONVERTED_KEY = re.compile(r'"(?:-?[0-9][0-9.e+-]*|true|false|null)":')
"""A key that may have been a number, a bool or None before it was encoded."""


def encode_json(
    value: object, name: str, encoder: Encoder | None = None, *, limit: int | None = MAX_STORABLE
) -> str:
    """Return `value` as compact, strict JSON; errors contain the path of the value in `name`.

    Raises ValueTooLarge if it is far over `limit`, which is None for a value that was measured.
    """
    instance, parts_of = _PLAIN, _PLAIN_PARTS
    if encoder is not None:
        instance = _strict(encoder)
        vars(instance)["default"] = once_per_object(instance.default)
        parts_of = partial(_parts, instance.default)
    if limit is not None:
        try:
            check_size(value, name, limit, parts_of)
        except _FormFound:
            for path, item in walk(value, once=True):
                check_form(item, name, path)
    try:
        text = instance.encode(value)
        text.encode()
    except RecursionError as error:
        raise ValueError(f"{name} is nested too deeply for JSON") from error
    except (TypeError, ValueError) as error:
        _check_values(value, name, encoder)
        raise ValueError(f"{name}: {error}") from error  # a circular reference
    if CONVERTED_KEY.search(text):
        _check_keys(value, name)
    return text


def _check_keys(value: object, name: str) -> None:
    """Raise TypeError for keys that are not strings: json.dumps would change 1 to "1"."""
    for path, item in walk(value, once=True):
        if isinstance(item, OBJECTS):
            for key in item:
                if not isinstance(key, str):
                    where = path_text(name, path)
                    raise TypeError(
                        f"{where} has the key {safe_repr(key)}: keys in JSON are strings"
                    )


def _check_values(value: object, name: str, encoder: Encoder | None) -> None:
    """Raise TypeError or ValueError for the first key or value that is not valid in JSON."""
    _check_keys(value, name)
    for path, item in walk(value, once=True):
        if isinstance(item, list | tuple):
            continue
        leaf = dict.fromkeys(item) if isinstance(item, OBJECTS) else item
        try:
            json.dumps(leaf, cls=encoder, ensure_ascii=False, allow_nan=False).encode()
        except (TypeError, ValueError) as error:
            where = path_text(name, path)
            if isinstance(item, int):
                raise ValueError(f"{where} has too many digits: {error}") from error
            kind = TypeError if isinstance(error, TypeError) else ValueError
            text = f"{where} is {safe_repr(item)}, which JSON cannot represent{hint_for(item)}"
            raise kind(text) from error
