"""Record the public interface of the last release in interface.txt, one item a line.

    python tests/releases/record_interface.py COMMIT

The script checks the commit out into a temporary directory and imports the package from there.
Names, settings and check ids come from that release's documentation; everything else comes from
running its code. test_interface.py uses the same functions on the current code, so they import the
package only when they are called.
"""

import argparse
import ast
import dataclasses
import enum
import inspect
import io
import json
import logging
import re
import runpy
import subprocess
import sys
from annotationlib import Format, get_annotations
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from tempfile import TemporaryDirectory
from textwrap import dedent
from typing import Any, is_typeddict

import django
from django.apps import apps
from django.conf import settings
from django.contrib import admin
from django.contrib.auth import get_permission_codename
from django.core.management import BaseCommand, call_command, get_commands, load_command_class
from django.dispatch import Signal

DIRECTORY = Path(__file__).resolve().parent
INTERFACE = DIRECTORY / "interface.txt"
PACKAGE = "django_mqlite"

PATHS = (
    "admin.register", "celery.NotSupported", "client", "conf.sqlite_options",
    "fields.ComputedTextField",
    "fields.DocumentField", "fields.EpochMillisecondsField", "fields.MillisecondsField",
    "http.asgi.MqliteBroker", "http.metrics.metrics", "http.urls.urlpatterns", "limits", "logs",
    "managers", "message.MessageOptions", "middleware", "models", "pytest_plugin", "routers",
    "schedules.ScheduleOptions", "signals", "sqlite3", "sqlite3.base.DatabaseWrapper",
    "task_backend", "task_backend.compat.ReturnValueRefused", "task_backend.compat.UnknownTask",
    "task_backend.results", "task_facts.NotATask", "testing", "timing",
    "transactions.TransactionConflict", "transactions.conflicts.TransactionConflict", "types",
    "celery.plugin", "libsql.OutcomeUnknown", "libsql.base.DatabaseWrapper",
    "progress.urls.urlpatterns", "templatetags.mqlite.mqlite_progress",
    "templatetags.mqlite.mqlite_progress_script",
)  # fmt: skip
"""Paths that projects have in their settings or imports, or that are stored with errors."""

DOTTED_PATH = re.compile(rf"""["']({PACKAGE}\.[\w.]+\.[A-Z]\w+)["']""")
"""The path of a class in a setting."""

IMPORT = re.compile(rf"^ *from ({PACKAGE}[\w.]*) import ([\w, ]+)$", re.MULTILINE)

SETTINGS_TABLES = {
    "MQLITE": ("reference/settings.md", "MAX_BODY_BYTES"),
    "QUEUES": ("reference/settings.md", "lock_duration"),
    "DATABASES": ("reference/databases.md", "synchronous"),
    "TASKS": ("tasks.md", "RESULT_TTL"),
}
"""The page of each setting, and one key in the table of its keys."""

STATES = (
    "active", "locked", "deferred", "scheduled", "completed", "dead_lettered", "dead-lettered",
    "dead", "retrying", "blocked",
)  # fmt: skip
"""The values that are tried with --state, which does not list its choices."""

SCHEDULES = {"nightly": {"cron": "0 3 * * *", "queue": "jobs", "data": None}}
"""The value of MQLITE["SCHEDULES"] that JSON_COMMANDS need."""

JSON_COMMANDS = (
    "stats", "list", "peek jobs", "peek jobs --dead", "health", "doctor --quick", "queues",
    "queues jobs", "errors", "subscribe prices stock", "subscriptions", "publish prices 1",
    "unsubscribe stock --yes", "enqueue jobs 1", "pause jobs", "resume jobs", "schedules",
    "schedules nightly", "schedules nightly run", "keys create shop --send jobs", "keys",
    "keys revoke shop", "cancel {scheduled} {active} --yes", "run-now {retrying} {active}",
    "release {locked} {active} --yes", "activate {deferred} {active} --yes",
    "export jobs --limit 1", "redrive jobs --limit 1", "retry --id {third_dead}",
    "purge jobs --all --yes",
    "discard {active} {completed} --yes", "prune --all --yes", "empty jobs --yes",
    "backup {directory}/copy.sqlite3", "tasks", "workers", "adopt-copy --yes",
    "clear-copy --force --yes",
)  # fmt: skip
"""The commands whose --json is recorded, after `show` and `why`."""


def documented_names(checkout: Path) -> Iterator[str]:
    """Yield the names of the reference, the examples and PATHS, with members and arguments."""
    yield from _reference(checkout)
    pages = "".join(page.read_text(encoding="utf-8") for page in checkout.glob("docs/**/*.md"))
    paths = [f"{PACKAGE}.{path}" for path in PATHS] + DOTTED_PATH.findall(pages)
    for module, names in IMPORT.findall(pages):
        paths += [f"{module}.{name.split()[0]}" for name in names.split(",")]
    for path in filter(exists, paths + stored_errors()):
        yield from described(path, [], constructed=path.endswith(".MqliteBroker"))
    client = import_module(f"{PACKAGE}.client")
    for name in client.__all__:
        methods = [member for member in vars(getattr(client, name)) if not member.startswith("_")]
        yield from described(f"{client.__name__}.{name}", methods, constructed=name != "Received")


def _reference(checkout: Path) -> Iterator[str]:
    """Yield the lines of api.md, by the list in the script that writes it."""
    script = runpy.run_path(str(checkout / "tests" / "docs" / "write_api.py"))
    for path, members in script["public_names"]().items():
        value = resolve_name(path)
        is_error = inspect.isclass(value) and issubclass(value, Exception)
        constructed = is_error or path.rpartition(".")[2] in script["CONSTRUCTED"]
        yield from described(path, sorted(members), constructed=constructed)


def stored_errors() -> list[str]:
    """Return the paths of the package's errors, which the column `errors` can contain."""
    module = import_module(f"{PACKAGE}.exceptions")
    classes = inspect.getmembers(module, inspect.isclass)
    errors = (module.MqliteError, module.Reject, module.Retry)
    return [f"{module.__name__}.{name}" for name, cls in classes if issubclass(cls, errors)]


def exists(path: str) -> bool:
    try:
        resolve_name(path)
    except ImportError, AttributeError:
        return False
    return True


def described(path: str, methods: list[str], *, constructed: bool) -> Iterator[str]:
    """Yield the lines of a name. Only the package creates the classes that have fields."""
    value = resolve_name(path)
    has_fields = dataclasses.is_dataclass(value) or hasattr(value, "_fields")
    is_protocol = getattr(value, "_is_protocol", False)
    is_called = inspect.isclass(value) and constructed and not has_fields and not is_protocol
    if inspect.isfunction(value) or (is_called and inspect.isfunction(value.__init__)):
        yield f"call {path}({parameters(value)})"
    else:
        yield f"name {path}"
    if inspect.isclass(value):
        yield from (f"attribute {path}.{name}" for name in attributes(value))
        for name in methods:
            if inspect.isroutine(getattr(value, name, None)):
                yield f"call {path}.{name}({parameters(getattr(value, name))})"
            else:
                yield f"attribute {path}.{name}"


def parameters(function: Any) -> str:
    """Return the parameters as source code, without annotations; `...` is a computed default."""
    plain = [
        parameter.replace(annotation=parameter.empty, default=_default(parameter))
        for parameter in inspect.signature(function).parameters.values()
    ]
    return str(inspect.Signature(plain))[1:-1].replace("=Ellipsis", "=...")


def _default(parameter: inspect.Parameter) -> Any:
    default = parameter.default
    is_literal = default is None or type(default) in (bool, int, float, str)
    return default if is_literal or default is parameter.empty else ...


def attributes(cls: type) -> set[str]:
    """Return the public fields, keys or members of a class, or the attributes of an error."""
    if is_typeddict(cls):
        return set(cls.__annotations__)
    if issubclass(cls, enum.Enum):
        return set(cls.__members__)
    names = set(getattr(cls, "_fields", ()))
    if dataclasses.is_dataclass(cls):
        names = _own_annotations(cls)
    elif hasattr(cls, "_meta"):
        names = {field.name for field in cls._meta.fields}
    elif issubclass(cls, Exception) and inspect.isfunction(cls.__init__):
        tree = ast.parse(dedent(inspect.getsource(cls.__init__)))
        targets = [node for node in ast.walk(tree) if isinstance(node, ast.Attribute)]
        names = {node.attr for node in targets if isinstance(node.ctx, ast.Store)}
    return {name for name in names if not name.startswith("_")}


def _own_annotations(cls: type) -> set[str]:
    """Return the annotated names without those of Django's classes."""
    bases = [base for base in cls.__mro__ if base.__module__.startswith(PACKAGE)]
    return {name for base in bases for name in get_annotations(base, format=Format.FORWARDREF)}


def documented_settings(checkout: Path) -> Iterator[str]:
    for setting, (page, known_key) in SETTINGS_TABLES.items():
        text = (checkout / "docs" / page).read_text(encoding="utf-8")
        (keys,) = [keys for keys in map(_keys_of_table, text.split("\n\n")) if known_key in keys]
        yield from (f"setting {setting} {key}" for key in keys)


def _keys_of_table(paragraph: str) -> list[str]:
    """Return the names in the first column; none if the paragraph is not a table."""
    cells = re.findall(r"^\|([^|]*)\|", paragraph, re.MULTILINE)
    return re.findall(r"`(\w+)`", "".join(cells[2:]))


def identifiers() -> Iterator[str]:
    """Yield the check ids, loggers and pytest fixtures in the source."""
    directory = Path(import_module(PACKAGE).__file__).parent
    source = "".join(path.read_text(encoding="utf-8") for path in directory.rglob("*.py"))
    yield from (f"check {id}" for id in re.findall(r'"(mqlite\.[EWI]\d{3})"', source))
    yield from (f"logger {name}" for name in re.findall(r'ogger\("([\w.]+)"\)', source))
    yield from (f"fixture {name}" for name in re.findall(r"@pytest.fixture\ndef (\w+)", source))


def parsers() -> Iterator[tuple[str, argparse.ArgumentParser]]:
    """Yield each command and subcommand, such as "mqlite peek", with its parser."""
    for name, app in get_commands().items():
        if app == PACKAGE:
            parser = load_command_class(app, name).create_parser("", name)
            yield name, parser
            for action in parser._get_positional_actions():
                if isinstance(action.choices, dict):
                    yield from ((f"{name} {key}", value) for key, value in action.choices.items())


def command_line() -> Iterator[str]:
    """Yield the commands with their flags and choices, without the flags of every command."""
    common = set(BaseCommand().create_parser("", "")._option_string_actions)
    for command, parser in parsers():
        yield from _parser_lines(command, parser, common)


def _parser_lines(command: str, parser: argparse.ArgumentParser, common: set[str]) -> Iterator[str]:
    required = sum(action.required and action.nargs != "*" for action in parser._actions)
    yield f"command {command} requires {required}"
    for position, action in enumerate(parser._get_positional_actions(), start=1):
        if not isinstance(action.choices, dict):
            yield f"argument {command} {position}"
            yield from (f"choice {command} {position} {value}" for value in action.choices or ())
    for action in parser._actions:
        for flag in set(action.option_strings) - common:
            yield f"flag {command} {flag}" + ("" if action.nargs == 0 else " VALUE")
            yield from (f"choice {command} {flag} {value}" for value in _choices(parser, action))


def _choices(parser: argparse.ArgumentParser, action: argparse.Action) -> Iterator[str]:
    for value in STATES if action.dest == "state" else action.choices or ():
        with suppress(argparse.ArgumentError):
            parser._check_value(action, parser._get_value(action, value))
            yield value


def admin_pages() -> Iterator[str]:
    """Yield the permissions, and the URL names of Django's own pages of each model."""
    for model in apps.get_app_config(PACKAGE).get_models():
        options = model._meta
        names = [get_permission_codename(action, options) for action in options.default_permissions]
        yield from (f"permission {name}" for name in [*names, *dict(options.permissions)])
        if admin.site.is_registered(model):
            for pattern in admin.site.get_model_admin(model).urls:
                if pattern.name:
                    yield f"url admin:{pattern.name}"


def routes() -> Iterator[str]:
    """Yield the routes of the HTTP broker and the fields of its requests and responses."""
    document = json.loads(import_module(f"{PACKAGE}.http.openapi").document())
    for path, methods in document["paths"].items():
        yield from (f"route {method.upper()} {path}" for method in methods)
    for name, schema in document["components"]["schemas"].items():
        yield from (f"field {name}.{field}" for field in schema.get("properties", ()))


def observed(directory: Path) -> list[str]:
    """Use an empty database, and return the signal arguments, log attributes and JSON keys."""
    lines: list[str] = []
    module = import_module(f"{PACKAGE}.signals")
    names = {value: name for name, value in vars(module).items() if isinstance(value, Signal)}
    standard = vars(logging.makeLogRecord({}))

    def receive(signal: Signal, sender: type, **arguments: Any) -> None:
        lines.extend(f"signal {names[signal]} {argument}" for argument in arguments)

    def log(record: logging.LogRecord) -> bool:
        lines.extend(f"log {name}" for name in vars(record) if name not in standard)
        return False

    for signal in names:
        signal.connect(receive)  # by a weak reference, which ends with this call
    logging.getLogger(PACKAGE).addFilter(log)
    try:
        with import_module(f"{PACKAGE}.testing").FakeClock():
            lines.extend(list(_json_keys(_messages_in_every_state(), directory)))
    finally:
        logging.getLogger(PACKAGE).removeFilter(log)
    return lines


def _messages_in_every_state() -> dict[str, int]:
    models = import_module(f"{PACKAGE}.models")
    messages = models.Message.objects
    models.Queue.objects.create_queue("jobs", retain_completed=60)
    settles = {
        "completed": lambda message: message.complete(),
        "retrying": lambda message: message.abandon(delay=60, error=ValueError("busy")),
        "deferred": lambda message: message.defer(),
        "dead": lambda message: message.reject("Broken"),
        "also_dead": lambda message: message.reject("Broken"),
        "third_dead": lambda message: message.reject("Broken"),
        "locked": lambda message: None,
    }
    ids = {}
    for name, settle in settles.items():
        ids[name] = messages.enqueue("jobs", 1, group_id=name).pk
        settle(*messages.claim("jobs"))
    ids["blocked"] = messages.enqueue("jobs", 1, group_id="locked").pk
    ids["scheduled"] = messages.enqueue("jobs", 1, delay=60).pk
    ids["active"] = messages.enqueue("jobs", 1).pk
    return ids


def _json_keys(ids: dict[str, int], directory: Path) -> Iterator[str]:
    about = [f"{action} {id}" for action in ("show", "why") for id in ids.values()]
    for command in (*about, *JSON_COMMANDS):
        name, *arguments = (word.format(directory=directory, **ids) for word in command.split())
        stdout = io.StringIO()
        with suppress(SystemExit):  # some of the messages are refused on purpose
            call_command("mqlite", name, *arguments, "--json", stdout=stdout, stderr=io.StringIO())
        yield from (f"json {name} {key}" for key in dotted_keys(json.loads(stdout.getvalue())))


def dotted_keys(value: Any, prefix: str = "") -> Iterator[str]:
    """Yield the dotted keys. The contents of `findings` depend on the machine."""
    if isinstance(value, list):
        for item in value:
            yield from dotted_keys(item, prefix)
    elif isinstance(value, dict) and prefix != "findings.":
        for key, item in value.items():
            yield prefix + key
            yield from dotted_keys(item, f"{prefix}{key}.")


def set_up_django(checkout: Path) -> None:
    sys.path.insert(0, str(checkout))
    contrib = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")]
    settings.configure(
        INSTALLED_APPS=[*contrib, PACKAGE],
        DATABASES={"default": {"ENGINE": f"{PACKAGE}.sqlite3", "NAME": checkout / "db.sqlite3"}},
        MQLITE={"SCHEDULES": SCHEDULES},
        USE_TZ=True,
    )
    django.setup()
    call_command("migrate", verbosity=0)


def git(*arguments: str | Path) -> str:
    return subprocess.check_output(["git", "-C", DIRECTORY, *arguments], text=True).strip()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("commit", help="the commit of the release")
    commit = git("rev-parse", f"{parser.parse_args().commit}^{{commit}}")
    with TemporaryDirectory() as directory:
        checkout = Path(directory)
        git("clone", "--quiet", "--no-checkout", git("rev-parse", "--show-toplevel"), checkout)
        git("-C", checkout, "checkout", "--quiet", "--detach", commit)
        set_up_django(checkout)
        lines = {
            *documented_names(checkout),
            *documented_settings(checkout),
            *identifiers(),
            *command_line(),
            *admin_pages(),
            *routes(),
            *observed(checkout),
        }
    INTERFACE.write_text("".join(f"{line}\n" for line in sorted(lines)), encoding="utf-8")
    print(f"{INTERFACE}: {len(lines)} items")


if __name__ == "__main__":
    main()
