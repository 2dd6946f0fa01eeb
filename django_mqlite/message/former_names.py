"""The paths that tasks had before they were renamed. A task registers them when it is defined."""

from collections.abc import Container, Sequence

_former: dict[str, Sequence[str]] = {}
_current: dict[str, str] = {}


def register_former_paths(path: str, former: Sequence[str]) -> None:
    """Record a task's former paths, the oldest first. Raises ValueError if another task has one."""
    for old in former:
        if _current.setdefault(old, path) != path:
            raise ValueError(f"{old!r} is a former name of both {_current[old]} and {path}.")
    _former[path] = former


def current_path(path: str, existing: Container[str] = ()) -> str:
    """Return the path of the task that once had this one, unless it is among the `existing`."""
    return path if path in existing else _current.get(path, path)


def all_paths(path: str) -> tuple[str, ...]:
    """Return the former paths of a task, the oldest first, and then this one."""
    return (*_former.get(path, ()), path)


def original_path(path: str) -> str:
    """Return a task's first path. Stored keys are derived from it, so they survive a rename."""
    return all_paths(path)[0]
