"""Everything in the interface of the last release still exists, or the changelog removes it.

To record a release: `python tests/releases/record_interface.py COMMIT`.
"""

import inspect
import re
from collections.abc import Iterable
from inspect import Parameter, Signature
from pkgutil import resolve_name

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.test import override_settings

import django_mqlite
from django_mqlite import conf
from django_mqlite.http.openapi import document
from django_mqlite.http.rpcs import RPCS
from django_mqlite.management.commands import runreaper
from django_mqlite.sqlite3.options import with_defaults
from django_mqlite.task_backend import MqliteBackend
from tests.support.source import ROOT

from . import record_interface as record

RECORDED = record.INTERFACE.read_text(encoding="utf-8").splitlines()
OBSERVED = ("json", "log", "signal")
"""The kinds of items that need a database."""

POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def missing(lines: Iterable[str]) -> list[str]:
    """Return the items that the current code lacks, of the kinds that need no database."""
    current = {
        *record.identifiers(),
        *record.command_line(),
        *record.admin_pages(),
        *record.routes(),
    }
    return [line for line in lines if not (is_observed(line) or still_exists(line, current))]


def is_observed(line: str) -> bool:
    return line.split(maxsplit=1)[0] in OBSERVED


def still_exists(line: str, current: set[str]) -> bool:
    kind, _, item = line.partition(" ")
    match kind:
        case "name":
            return record.exists(item)
        case "attribute":
            owner, _, name = item.rpartition(".")
            return record.exists(owner) and has_attribute(resolve_name(owner), name)
        case "call":
            path, _, parameters = item[:-1].partition("(")
            return record.exists(path) and accepts(resolve_name(path), parameters)
        case "setting":
            return is_known_setting(*item.split())
        case "command":
            start, _, required = line.rpartition(" ")
            return any(f"{start} {count}" in current for count in range(int(required) + 1))
        case _:
            return line in current


def has_attribute(cls: type, name: str) -> bool:
    return hasattr(cls, name) or name in record.attributes(cls)


def accepts(function: object, parameters: str) -> bool:
    """Return whether every call that fits the recorded parameters still has its meaning."""
    old = recorded_signature(parameters)
    new = recorded_signature(record.parameters(function))
    successors = [
        successor(parameter, position, new)
        for position, parameter in enumerate(old.parameters.values())
    ]
    added = [parameter for parameter in new.parameters.values() if parameter not in successors]
    return None not in successors and not any(map(is_required, added))


def successor(old: Parameter, position: int, new: Signature) -> Parameter | None:
    """Return the parameter that takes the arguments of `old`, by position and by name."""
    parameters = list(new.parameters.values())
    if old.kind in VARIADIC:
        return next((parameter for parameter in parameters if parameter.kind == old.kind), None)
    at_position = parameters[position] if position < len(parameters) else None
    match = at_position if old.kind == Parameter.POSITIONAL_ONLY else new.parameters.get(old.name)
    kinds = {
        Parameter.POSITIONAL_ONLY: (*POSITIONAL, Parameter.VAR_POSITIONAL),
        Parameter.POSITIONAL_OR_KEYWORD: (Parameter.POSITIONAL_OR_KEYWORD,),
        Parameter.KEYWORD_ONLY: (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY),
    }
    if match is None or match.kind not in kinds[old.kind]:
        return None
    has_moved = old.kind in POSITIONAL and match is not at_position
    return match if not has_moved and old.default in (Parameter.empty, match.default) else None


def is_required(parameter: Parameter) -> bool:
    return parameter.default is Parameter.empty and parameter.kind not in VARIADIC


def recorded_signature(parameters: str) -> Signature:
    return inspect.signature(function_with(parameters))


def function_with(parameters: str) -> object:
    return eval(f"lambda {parameters}: None")


def is_known_setting(setting: str, key: str) -> bool:
    """Return whether the key's errors differ from those of an unknown key."""
    unknown = "no_such_key"
    return errors_of(setting, key) != errors_of(setting, unknown).replace(unknown, key)


def errors_of(setting: str, key: str) -> str:
    """Return the errors of the setting if `key` is None, without suggestions of other keys."""
    options = {key: None}
    try:
        match setting:
            case "MQLITE" | "QUEUES":
                value = options if setting == "MQLITE" else {"QUEUES": {"jobs": options}}
                with override_settings(MQLITE=value):
                    conf.get_settings()
            case "DATABASES":
                with_defaults(options, "OPTIONS")
            case "TASKS":
                errors = MqliteBackend("default", {"OPTIONS": options}).check()
                raise ImproperlyConfigured(" ".join(error.msg for error in errors))
    except ImproperlyConfigured as error:
        before, named, _ = str(error).partition(f"no option {key!r}")
        return before + named
    return ""


def changelog() -> str:
    return (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")


def unannounced(lines: Iterable[str], text: str) -> list[str]:
    """Return the items that the first column of the newest version's *Removed* does not name."""
    removed = text.split("\n## ")[1].partition("\n### Removed\n")[2].partition("\n### ")[0]
    names = re.findall(r"`([^`]+)`", "".join(re.findall(r"^\|[^|]*", removed, re.MULTILINE)))
    endings = {ending_of(name) for name in names}
    endings |= {ending.replace("Manager.", "Manager.a") for ending in endings}  # async twins
    return [line for line in lines if ending_of(name_of(line)) not in endings]


def name_of(line: str) -> str:
    """Return the name of an item, with `()` if only its parameters have changed.

    A module or class that is gone stands for its members.
    """
    kind, _, item = line.partition(" ")
    if kind in ("name", "call", "attribute"):
        path = item.partition("(")[0]
        while not record.exists(owner := path.rpartition(".")[0]):
            path = owner
        return f"{path}()" if kind == "call" and record.exists(path) else path
    return item.split()[-1] if kind == "setting" else re.sub(r" (VALUE|requires \d+)$", "", item)


def ending_of(name: str) -> str:
    """Return a name with its class or module, such as `Lease.lost`."""
    return ".".join(name.split(".")[-2:])


def test_recorded_interface_exists_unless_the_changelog_removes_it():
    assert len(RECORDED) > 2_000
    assert unannounced(missing(RECORDED), changelog()) == []


@pytest.mark.sqlite_only("the recorded commands include `mqlite backup`")
def test_recorded_signals_logs_and_json_keys_still_exist(transactional_db, settings, tmp_path):
    settings.MQLITE = {"SCHEDULES": record.SCHEDULES}
    recorded = set(filter(is_observed, RECORDED))

    current = record.observed(tmp_path)

    assert {line.split()[0] for line in recorded} == set(OBSERVED)
    assert unannounced(sorted(recorded.difference(current)), changelog()) == []


CHANGELOG = """# Changelog
## [2.0.0]
### Removed
| `Lease.lost`, `django_mqlite.gone`, `handlers.handler()`, `types.Gone()` | `Lease.id` |
| `CORS`, `runreaper --once`, `add_queue` | `TOKENS` |
### Fixed
| `LISTEN` | |
## [1.0.0]
### Removed
| `ENCODER` | |
"""


@pytest.mark.parametrize(
    ("line", "is_announced"),
    [
        ("attribute django_mqlite.types.Lease.lost", True),
        ("attribute django_mqlite.gone.Key.secret", True),
        ("call django_mqlite.handlers.handler(queue)", True),
        ("setting MQLITE CORS", True),
        ("flag runreaper --once", True),
        ("permission add_queue", True),
        ("attribute django_mqlite.types.LostLease.lost", False),
        ("attribute django_mqlite.types.Lease.id", False),
        ("call django_mqlite.types.Gone(queue)", False),
        ("flag runworker --once", False),
        ("setting MQLITE TOKENS", False),
        ("setting MQLITE LISTEN", False),
        ("setting MQLITE ENCODER", False),
    ],
)
def test_removal_is_accepted_only_if_the_newest_version_names_it(line, is_announced):
    assert unannounced([line], CHANGELOG) == ([] if is_announced else [line])


def test_current_manual_can_be_recorded():
    recorded = {*record.documented_names(ROOT), *record.documented_settings(ROOT)}
    settings = {line for line in RECORDED if line.startswith("setting ")}

    assert missing(recorded) == []
    assert unannounced(settings - recorded, changelog()) == []
    assert recorded >= {
        "call django_mqlite.aenqueue(queue, data, *, using=None, **options)",
        "call django_mqlite.models.Message.acomplete(self)",
        "attribute django_mqlite.types.Lease.lost",
        "name django_mqlite.signals.message_completed",
        "call django_mqlite.http.health.health(request)",  # only an example names it
    }


def remove_route(patch: pytest.MonkeyPatch) -> None:
    patch.delitem(RPCS, "/mqlite.v1.QueueService/Send")
    patch.setattr("django_mqlite.http.openapi.document", document.__wrapped__)


@pytest.mark.parametrize(
    ("remove", "item"),
    [
        (lambda patch: patch.delattr(django_mqlite, "Draft"), "call django_mqlite.Draft("),
        (
            lambda patch: patch.delattr("django_mqlite.types.Lease.lost"),
            "attribute django_mqlite.types.Lease.lost",
        ),
        (
            lambda patch: patch.setattr(conf, "sqlite_options", lambda *, timeout=5: {}),
            "call django_mqlite.conf.sqlite_options(",
        ),
        (
            lambda patch: patch.setattr(runreaper.Command, "add_arguments", lambda *_: None),
            "flag runreaper --once",
        ),
        (lambda patch: patch.delitem(conf.SETTING_OPTIONS, "CORS"), "setting MQLITE CORS"),
        (lambda patch: patch.delitem(conf.QUEUE_OPTIONS, "rate"), "setting QUEUES rate"),
        (
            lambda patch: patch.setattr("django_mqlite.sqlite3.options.PASSED_THROUGH", ()),
            "setting DATABASES init_command",
        ),
        (
            lambda patch: patch.setattr("django_mqlite.task_backend.checks.TASK_OPTIONS", ()),
            "setting TASKS RESULT_TTL",
        ),
        (remove_route, "route POST /mqlite.v1.QueueService/Send"),
    ],
    ids=["name", "attribute", "argument", "flag", "setting", "option", "engine", "tasks", "route"],
)
def test_removed_item_is_reported(monkeypatch, remove, item):
    lines = [line for line in RECORDED if line.startswith(item)]

    remove(monkeypatch)

    assert lines[0] in missing(lines)


@pytest.mark.parametrize(
    ("old", "new", "is_compatible"),
    [
        ("a, b=1", "a, b=1, c=2, *, d=3", True),
        ("a, *, b", "a=1, b=2", True),
        ("a, /", "b", True),
        ("a, b=1", "a", False),
        ("a, b=1", "a, **options", False),
        ("a, b=1", "a, c=1", False),
        ("a, b=1", "a, b=2", False),
        ("a, b=1", "a, b", False),
        ("a, b=1", "a, *, b=1", False),
        ("a, b=1", "a, c=2, b=1", False),
        ("a, b", "a, b, /", False),
        ("a", "a, b", False),
        ("a", "a, *, b", False),
        ("a, **options", "a", False),
    ],
)
def test_changed_signature_is_compatible_only_if_old_calls_fit(old, new, is_compatible):
    assert accepts(function_with(new), old) == is_compatible
