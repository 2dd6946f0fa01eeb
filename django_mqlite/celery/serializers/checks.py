"""System checks of the serializers that the project uses and accepts."""

from collections.abc import Iterator
from typing import Any

from django.core.checks import CheckMessage, Error, Info, Warning
from kombu import serialization

from ..project import SCHEME
from ..settings import name_of
from .policy import (
    OPT_IN,
    content_type_of,
    follows_accept_content,
    is_json,
    is_listed,
    missing_consent,
    serializer_of,
    writes_json,
)


def check_serializers(app: Any) -> Iterator[CheckMessage]:
    """Report the serializers whose tasks or results could not be read."""
    steps = {"task_serializer": _steps_for_tasks(app.conf.task_serializer, app)}
    if _stores_opaque_results(app):
        steps["result_serializer"] = _steps_for_results(app.conf.result_serializer, app)
    for setting in filter(steps.get, steps):
        yield Error(
            f"{name_of(app, setting)} is {app.conf[setting]!r}, which this project cannot read.",
            hint=f"Set {name_of(app, setting)} to 'json', or {steps[setting]}.",
            id="mqlite.E021",
        )
    for name, task in sorted(app.tasks.items()):
        is_own = task.serializer != app.conf.task_serializer
        if is_own and (missing := _steps_for_tasks(task.serializer, app)):
            yield Warning(
                f"Calls will fail, because the serializer of task {name!r} is "
                f"{task.serializer!r}, which this project cannot read.",
                hint=f"To run it, {missing}. If you never send it, add 'mqlite.W043' to "
                "SILENCED_SYSTEM_CHECKS.",
                id="mqlite.W043",
            )


def _stores_opaque_results(app: Any) -> bool:
    is_own = str(app.conf.result_backend).startswith(SCHEME)
    return is_own and not writes_json(app.conf.result_serializer)


def _steps_for_tasks(serializer: str, app: Any) -> str:
    if is_json(serializer) and not follows_accept_content(app):
        return ""
    return _registration(serializer) or missing_consent(content_type_of(serializer), app)


def _steps_for_results(serializer: str, app: Any) -> str:
    setting = _list_for_results(app)
    step = f"add {serializer!r} to {name_of(app, setting)}"
    is_accepted = is_listed(content_type_of(serializer), app.conf[setting])
    return _registration(serializer) or ("" if is_accepted else step)


def _list_for_results(app: Any) -> str:
    return "accept_content" if app.conf.result_accept_content is None else "result_accept_content"


def _registration(serializer: str) -> str:
    is_known = serializer in serialization.registry.name_to_type
    return "" if is_known else "register that serializer where the Celery app is created"


def check_decoded_formats(app: Any) -> Iterator[CheckMessage]:
    """Tell an operator which formats other than JSON are decoded, and which are only listed."""
    listed = _other_formats(app.conf.accept_content)
    decoded = {app.conf.result_serializer} if _stores_opaque_results(app) else set()
    if follows_accept_content(app):
        decoded |= listed | _other_formats(app.conf[_list_for_results(app)])
    elif listed:
        yield Info(
            f"{name_of(app, 'accept_content')} lists {_quoted(listed)}, but workers run "
            "only JSON tasks.",
            hint=f"If a call names another serializer, {OPT_IN}.",
            id="mqlite.I005",
        )
    if decoded:
        yield Warning(
            f"Celery decodes {_quoted(decoded)} from the database. With a format such as "
            "pickle, whoever can write to the queue's tables can run code in this project, unless "
            "the serializer signs its data.",
            hint="Protect the database and its backups as you protect your code, and accept only "
            "the formats that you need. Then add 'mqlite.W054' to SILENCED_SYSTEM_CHECKS.",
            id="mqlite.W054",
        )


def _other_formats(accepted: Any) -> set[str]:
    names = {serializer_of(item) for item in accepted or ()}
    return {name for name in names if not (_registration(name) or is_json(name))}


def _quoted(names: set[str]) -> str:
    return ", ".join(map(repr, sorted(names)))
