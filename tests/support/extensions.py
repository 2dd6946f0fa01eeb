"""Remove extensions for one test."""

from django_mqlite.extensions import extensions
from django_mqlite.extensions.base import TaskKind


def without_tasks(monkeypatch, *content_types: str) -> None:
    """Remove the extensions that run the tasks of these content types, or of all."""
    for label, extension in list(extensions.items()):
        if isinstance(extension, TaskKind) and extension.content_type in (
            content_types or [extension.content_type]
        ):
            monkeypatch.delitem(extensions, label)
