"""Visit the nested values of JSON data, without recursion."""

from collections.abc import Iterator, Sequence
from typing import Any

from .foreign_code import safe_repr

OBJECTS = (dict, frozendict)
CONTAINERS = (*OBJECTS, list, tuple)
"""The types that the module `json` writes as objects, and as objects or arrays."""


def walk(value: object, *, once: bool = False) -> Iterator[tuple[Sequence[object], Any]]:
    """Yield the value and every nested value in the order of their JSON text, each with its path.

    A path is the keys and indexes that lead to a value. It changes with the next step, so copy it
    to keep it. A value that contains itself never ends, unless the caller limits the length of the
    path or passes `once`, which enters each container only the first time.
    """
    yield (), value
    if not isinstance(value, CONTAINERS):
        return
    path: list[object] = [None]
    levels, entered = [_items(value)], {id(value)}
    while levels:
        for path[-1], item in levels[-1]:
            yield path, item
            if isinstance(item, CONTAINERS) and not (once and id(item) in entered):
                if once:
                    entered.add(id(item))
                levels.append(_items(item))
                path.append(None)
                break
        else:
            levels.pop()
            path.pop()


def _items(container: Any) -> Iterator[tuple[object, object]]:
    return iter(container.items()) if isinstance(container, OBJECTS) else enumerate(container)


def path_text(name: str, path: Sequence[object]) -> str:
    """Return the path within the value `name` for an error message: `data['lines'][0]`."""
    return name + "".join(f"[{safe_repr(step)}]" for step in path)


def is_deeper_than(value: object, limit: int) -> bool:
    """Return whether more than `limit` containers are nested; `[[1]]` has two."""
    return any(len(path) >= limit and isinstance(item, CONTAINERS) for path, item in walk(value))
