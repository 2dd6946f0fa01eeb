"""Write docs/reference/api.md from the source: `python -m tests.docs.write_api`.

A name in PUBLIC is a promise to users: tests/releases records it, and the changelog must
announce its removal.
The page shows no annotations and nothing that Django defines.
"""

import ast
import enum
import inspect
import os
import re
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from importlib import import_module
from itertools import pairwise
from types import ModuleType
from typing import Any

import django

import django_mqlite
from tests.support.source import ROOT

PAGE = ROOT / "docs" / "reference/api.md"


def without_members(names: str) -> dict[str, str]:
    return dict.fromkeys(names.split(), "")


PUBLIC: dict[str, dict[str, str]] = {
    "django_mqlite": without_members(
        """task bulk_task enqueue enqueue_many publish Draft handler periodic Reject Retry
        MqliteError QueueNotFound TopicNotFound ScheduleNotFound ScheduleExists
        AccessKeyNotFound AccessKeyExists NameConflict
        QueueNotDeletable MessageTooLarge GroupRequired PriorityRefused CostRefused
        DuplicateConflict
        UniqueKeyTaken RedriveRefused LockLost TransactionRefused MessageReferenced
        CopiedDatabase MoveUnfinished MigrationRequired SchemaVersionMismatch"""
    ),
    "django_mqlite.task_backend": {
        "MqliteBackend": "",
        "task_options": "",
        "MqliteTask": "using enqueue enqueue_many calls",
        "Draft": "",
        "MqliteTaskResult": "",
        "MqliteTaskContext": "",
        "enqueue_tasks": "",
        "Call": "",
        "register_type": "",
        "InstanceDoesNotExist": "",
        "UnknownType": "",
        "UnknownTask": "",
        "ReturnValueRefused": "",
    },
    "django_mqlite.task_backend.results": {
        "MqliteTaskResult": "wait await_finished logs cancel discard restore_context",
        "MqliteTaskContext": "iterate set_progress scheduled_for is_last_attempt should_stop batch",
    },
    "django_mqlite.loops": {"Loop": "each"},
    "django_mqlite.workflows": {
        **without_members("workflow batch send cancel resume Call"),
        "Flow": (
            "step atomic_step call gather wait receive sleep restart shield version idempotency_key"
        ),
        "Batch": "outcomes add",
        "StepOutcome": "succeeded",
        **without_members("Event StepFailed WaitTimeout Cancelled WorkflowError"),
    },
    "django_mqlite.models": {
        "Message": """data idempotency_key lease lease_fingerprint duplicate replaced
            complete abandon reject
            defer renew set_progress logs cancel explain refresh_from_db""",
        "DeadLetter": "",
        "Queue": """lock_duration rate cost_rate rate_per_key cost_rate_per_key pause resume pauses
            refresh_from_db""",
        "Subscription": "",
        "Schedule": "",
        "AccessKey": "status allows revoke",
    },
    "django_mqlite.querysets": {
        "MessageQuerySet": """with_arguments with_label containing results retry reopen discard
            activate postpone reschedule delete erase"""
    },
    "django_mqlite.managers": {
        "MessageManager": """enqueue enqueue_many publish publish_many claim claim_deferred
            claim_and_delete complete_many settle_leases renew_many cancel run_now release discard
            activate peek browse find explain""",
        "DeadLetterManager": "peek count_by_error redrive redrive_with purge",
        "QueueManager": """create_queue configure create_or_configure delete_queue sync named limits
            configure_key key_state configured_keys busiest_keys stats stats_of overview""",
        "SubscriptionManager": "subscribe unsubscribe",
        "ScheduleManager": """
            create_schedule change_schedule delete_schedule statuses status pause resume run_now
            rewind
        """,
        "AccessKeyManager": "create_key authenticate find_key record_use revoke",
    },
    "django_mqlite.signals": without_members(
        """message_completed message_abandoned message_deferred message_dead_lettered
        messages_redriven messages_purged problem_began problem_ended"""
    ),
    "django_mqlite.testing": {
        "drain": "",
        "assert_enqueued": "",
        "FakeClock": "now now_ms advance",
        "TooManyAttempts": "",
    },
    "django_mqlite.types": {
        "State": "",
        "Lease": "lost",
        **without_members("Completion Abandonment Rejection Deferral"),
        "AttemptLog": "missing",
        "LogLine": "",
        "Explanation": "",
        "Page": "",
        "BulkCount": "",
        "ErrorCount": "",
        "QueueStats": "",
        "KeyStats": "",
        "QueueOverview": "completed failed",
        "BlockingHead": "",
        "PeriodTally": "",
        "DeliveryTimes": "",
        "WorkerRecord": "",
        "ScheduleStatus": "",
        "NewKey": "",
    },
    "django_mqlite.limits": {
        "QueueLimits": "is_set free_leases tokens room facts opens_at",
        "Rate": "",
        "Rates": "",
        "Quota": "tokens cost_left windows",
        "Window": "left",
        "KeyState": "",
        "KeyLimits": "",
        "Pause": "",
    },
    "": {
        "django_mqlite.message.MessageOptions": "",
        "django_mqlite.schedules.ScheduleOptions": "",
        "django_mqlite.conf.sqlite_options": "",
        "django_mqlite.routers.MqliteRouter": "",
        "django_mqlite.routers.MqliteOnlyRouter": "",
        "django_mqlite.middleware.LocaleMiddleware": "",
        "django_mqlite.middleware.TenantMiddleware": "",
        "django_mqlite.logs.MessageFilter": "",
        "django_mqlite.sqlite3.sqlite_in_use": "",
        "django_mqlite.sqlite3.SQLiteInUse": "",
        "django_mqlite.timing.use_clock": "",
        "django_mqlite.timing.Clock": "now_ms",
    },
}
"""The public members of each public name, by module. Async twins are found by their prefix."""

CONSTRUCTED = {"Draft", "Call", "Reject", "Retry", "FakeClock", "MessageFilter"}
"""The classes that users call. The package creates the instances of the others."""

RESULTS = {"django_mqlite.types", "django_mqlite.limits"}
"""The modules of the values that methods return. The page lists only their attributes."""

REPEATED = {
    "django_mqlite.task_backend": {"MqliteTaskResult", "MqliteTaskContext"},
    "django_mqlite.workflows": {"Call"},
    "Message": {"refresh_from_db"},
    "Queue": {"refresh_from_db"},
}
"""The names that the note of their section describes, by module or class. They get no entry."""

INTRODUCTION = """\
<!-- Generated by `python -m tests.docs.write_api`. -->

# Python API

Each entry describes a public name and the [errors](#errors) that it raises.
Undocumented names may change in any release, even if they have no leading underscore.

A second name in an entry is its [async version](../messages.md#async-code).
An invalid argument raises `ValueError` or `TypeError`, and an invalid setting or queue option raises `ImproperlyConfigured`, before anything is written.
"""  # noqa: E501

ERRORS = """\
## Errors

Import these subclasses of `MqliteError` from `django_mqlite`.
On PostgreSQL, a write can also raise [`TransactionConflict`](databases.md#transaction-conflicts).
The libSQL engine has [three errors of its own](databases.md#network-errors).
"""

NOTES = {
    "django_mqlite": """\
`enqueue()`, `enqueue_many()` and `publish()` raise the errors of the [manager's methods](#django_mqlitemanagers) with the same names.""",  # noqa: E501
    "django_mqlite.models": """\
You can read the [columns](../development/internals.md#tables) with any query; times are aware datetimes or `None`.
Writes that would bypass the queue's rules raise `TypeError`: `create()`, `bulk_create()` and `save()` of a message, queue or subscription, and `update()` of a state, a lease, a body or an option.
Columns that no rule depends on, such as `subject`, can be updated.
`refresh_from_db()` reads from the instance's database by default, not from a replica.""",  # noqa: E501
    "django_mqlite.task_backend.results": "`django_mqlite.task_backend` exports these classes too.",
    "django_mqlite.workflows": "`Call` can be imported from this module too.",
    "django_mqlite.managers": """\
Each method has an async version with the prefix `a`.
The `outcome` of `settle_leases()` is a `Completion`, an `Abandonment`, a `Rejection` or a `Deferral` from `django_mqlite.types`.""",  # noqa: E501
    "django_mqlite.types": "Methods take or return these types, shown with their attributes.",
    "django_mqlite.limits": "These types describe the limits of a queue and their current use.",
}


def public_names() -> dict[str, set[str]]:
    """Return the members of each name on the page by its path, including the async twins."""
    names: dict[str, set[str]] = {}
    for module, labels in PUBLIC.items():
        for label, members in labels.items():
            owner, name = locate(module, label)
            value = getattr(owner, name)
            twins = [twin_name(member) for member in members.split() if has_twin(value, member)]
            names[f"{owner.__name__}.{name}"] = {*members.split(), *twins}
            if has_twin(owner, name):
                names[f"{owner.__name__}.a{name}"] = set()
    return names


def locate(module: str, label: str) -> tuple[ModuleType, str]:
    path, _, name = f"{module}.{label}".lstrip(".").rpartition(".")
    return import_module(path), name


def twin_name(name: str) -> str:
    return "async_" if name == "sync" else f"a{name}"


def has_twin(owner: Any, name: str) -> bool:
    twin: Any = getattr(owner, twin_name(name), None)
    return inspect.iscoroutinefunction(twin) and twin.__module__.startswith("django_mqlite")


def page() -> str:
    sections = [INTRODUCTION]
    for module, labels in PUBLIC.items():
        sections.append(f"## `{module}`\n" if module else "## Other modules\n")
        if note := note_of(module):
            sections.append(f"{note}\n")
        others = [label for label in labels if not (module == "django_mqlite" and is_error(label))]
        lines = [line for label in others for line in entry(module, label, labels[label].split())]
        sections.append("".join(f"{line}\n" for line in lines))
    errors = filter(is_error, PUBLIC["django_mqlite"])
    sections += [ERRORS, "".join(map(error_entry, errors))]
    return "\n".join(sections)


def error_entry(name: str) -> str:
    """Return the list item of an error, with its whole docstring."""
    return f"- `{name}`: {' '.join(paragraphs(getattr(django_mqlite, name).__doc__))}\n"


def is_error(name: str) -> bool:
    value = getattr(django_mqlite, name)
    return inspect.isclass(value) and django_mqlite.MqliteError in value.__mro__[1:]


def note_of(module: str) -> str:
    if module == "django_mqlite.signals":
        _, arguments = paragraphs(import_module(module).__doc__)
        return "Signals are sent after the commit.\n" + arguments.replace(". ", ".\n")
    return NOTES.get(module, "")


def entry(module: str, label: str, members: list[str]) -> Iterator[str]:
    """Yield the list item of a name, and a nested one for each of its members."""
    if label in REPEATED.get(module, ()):
        return
    owner, name = locate(module, label)
    value = getattr(owner, name)
    members = [member for member in members if member not in REPEATED.get(label, ())]
    if module in RESULTS:
        attributes = ", ".join([*fields(value), *members])
        yield f"- `{label}`: `{attributes}`" if attributes else f"- `{label}`"
    else:
        yield f"- {item(owner, name, label)}"
        yield from (f"  - {item(value, member, member)}" for member in members)


def item(owner: Any, name: str, label: str) -> str:
    value = getattr(owner, name)
    if inspect.isfunction(value) or name in CONSTRUCTED:
        label += f"({parameters(value)})"
    twin = f", `{twin_name(name)}`" if has_twin(owner, name) else ""
    if twin == f", `a{name}`" and owner.__name__.endswith("Manager"):
        twin = ""  # the section's note covers it
    has_fields = hasattr(value, "__dataclass_fields__") or hasattr(value, "_fields")
    attributes = f" Attributes: `{', '.join(fields(value))}`." if has_fields else ""
    return f"`{label}`{twin}: {summary(owner, name)}{attributes}{raised_by(value)}"


class Source(str):
    """A default value that a signature shows without quotes."""

    __slots__ = ()

    def __repr__(self) -> str:
        return str(self)


def parameters(function: Any) -> str:
    """Return the parameters without annotations and `self`; a computed default is `...`."""
    plain = [
        parameter.replace(annotation=parameter.empty, default=literal(parameter.default))
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name != "self"
    ]
    return str(inspect.Signature(plain))[1:-1]


def literal(default: object) -> object:
    is_literal = default in (None, (), inspect.Parameter.empty)
    return default if is_literal or type(default) in (bool, int, float, str) else Source("...")


def fields(value: Any) -> list[str]:
    """Return the fields of a value type or the members of an enum."""
    if isinstance(value, enum.EnumType):
        return list(value.__members__)
    bases = [
        base for base in reversed(value.__mro__) if base.__module__.startswith("django_mqlite")
    ]
    names = dict.fromkeys(
        name for base in bases for name in get_annotations(base, format=Format.FORWARDREF)
    )
    return [name for name in names if not name.startswith("_")]


def summary(owner: Any, name: str) -> str:
    """Return the first sentence of the docstring; of a signal, its first paragraph."""
    value = getattr(owner, name)
    if not (callable(value) or isinstance(value, property)):
        return paragraphs(attribute_docstring(owner, name))[0]
    return sentences(value.__doc__)[0]


def raised_by(value: Any) -> str:
    """Return the sentences of a function's docstring that begin with "Raises", after a space."""
    rest = sentences(value.__doc__)[1:] if inspect.isfunction(value) else []
    return "".join(f" {sentence}" for sentence in rest if sentence.startswith("Raises "))


def sentences(docstring: str | None) -> list[str]:
    return re.split(r"(?<=\.) ", " ".join(paragraphs(docstring)))


def attribute_docstring(owner: Any, name: str) -> str:
    """Return the string that follows the assignment to `name` in a module or a class."""
    tree: Any = ast.parse(inspect.getsource(owner))
    for statement, following in pairwise(
        tree.body[0].body if inspect.isclass(owner) else tree.body
    ):
        match statement, following:
            case ast.Assign([ast.Name(target)]), ast.Expr(ast.Constant(str(text))) if (
                target == name
            ):
                return text
    raise LookupError(f"{name} of {owner.__name__} has no docstring.")


def paragraphs(docstring: str | None) -> list[str]:
    assert docstring, "A public name needs a docstring of its own."
    return [" ".join(paragraph.split()) for paragraph in docstring.split("\n\n")]


if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
    django.setup()
    PAGE.write_text(page(), encoding="utf-8")
