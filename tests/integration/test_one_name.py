"""Each thing has one name. The error for a column's name or an abbreviation suggests that name."""

import json
from importlib import import_module

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command, load_command_class

from django_mqlite import Draft, enqueue, enqueue_many, publish, task, testing
from django_mqlite.conf import get_settings
from django_mqlite.models import AccessKey, Message, MetaEntry, Queue, Schedule, Subscription
from django_mqlite.task_backend import Call
from django_mqlite.task_backend import Draft as TaskDraft
from django_mqlite.testing import drain
from django_mqlite.types import NewKey
from tests.support.backlogs import mqlite_output

QUEUE_OPTIONS = {
    "max_delivery_count": "max_attempts",
    "dead_letter_on_expire": "fail_on_expire",
    "dlq_max_age": "failed_max_age",
    "dlq_max_count": "failed_max_count",
    "dlq_max_bytes": "failed_max_bytes",
}
ATTEMPTS = r"no option 'max_delivery_count'; did you mean 'max_attempts'\?"


@task(takes_context=True)
def reads_lease_lost(context):
    return context.lease_lost


@pytest.mark.parametrize("limit", ["AGE", "COUNT", "BYTES"])
def test_setting_suggests_its_one_name(settings, limit):
    settings.MQLITE = {f"DLQ_MAX_{limit}": 5}

    with pytest.raises(ImproperlyConfigured, match=rf"did you mean 'FAILED_MAX_{limit}'\?"):
        get_settings()


@pytest.mark.parametrize(("column", "option"), QUEUE_OPTIONS.items())
@pytest.mark.parametrize("way", ["settings", "create_queue", "configure", "subscribe"])
def test_queue_option_suggests_its_one_name(queue, settings, column, option, way):
    def declare(name, **options):
        settings.MQLITE = {"QUEUES": {name: options}}
        get_settings()

    set_options = {
        "settings": declare,
        "create_queue": Queue.objects.create_queue,
        "configure": Queue.objects.configure,
        "subscribe": lambda name, **options: Subscription.objects.subscribe("t", "s", **options),
    }[way]

    with pytest.raises(ImproperlyConfigured, match=rf"'{column}'; did you mean '{option}'\?"):
        set_options("jobs", **{column: 1})


@pytest.mark.parametrize(
    "send",
    [
        lambda **options: enqueue("jobs", 1, **options),
        lambda **options: enqueue_many("jobs", [1], **options),
        lambda **options: enqueue_many("jobs", [Draft(1, **options)]),
        lambda **options: publish("orders", 1, **options),
    ],
    ids=["enqueue", "enqueue_many", "draft", "publish"],
)
def test_message_takes_only_max_attempts(queue, send):
    Subscription.objects.subscribe("orders", "stock")

    with pytest.raises(TypeError, match=ATTEMPTS):
        send(max_delivery_count=2)
    send(max_attempts=3)

    assert Message.objects.get().max_delivery_count == 3


def test_schedule_takes_only_max_attempts(queue, settings):
    options = {"every": 60, "queue": "jobs", "max_delivery_count": 2}
    Schedule.objects.create_schedule("digest", every=60, queue="jobs")

    with pytest.raises(ValueError, match=ATTEMPTS):
        Schedule.objects.create_schedule("other", **options)
    with pytest.raises(ValueError, match=ATTEMPTS):
        Schedule.objects.change_schedule("digest", **options)
    settings.MQLITE = {"SCHEDULES": {"other": options}}
    with pytest.raises(ImproperlyConfigured, match=ATTEMPTS):
        get_settings()


def test_schedule_stores_max_attempts_under_the_name_of_the_column(queue):
    def stored():
        row = MetaEntry.objects.get(key__endswith=":digest", value__contains='"options"')
        return json.loads(row.value)["options"]

    timing = {"every": 60, "queue": "jobs"}
    Schedule.objects.create_schedule("digest", **timing, max_attempts=2)
    Schedule.objects.change_schedule("digest", max_attempts=3)
    Schedule.objects.run_now("digest")

    assert stored() == {**timing, "max_delivery_count": 3}
    assert Schedule.objects.status("digest").options == {**timing, "max_attempts": 3}
    assert Message.objects.get().max_delivery_count == 3

    Schedule.objects.change_schedule("digest", max_attempts=None)

    assert stored() == timing


def test_command_shows_a_queue_with_the_names_of_its_options(queue):
    labels = {
        line.partition(":")[0].strip() for line in mqlite_output("queues", "jobs").split("\n")
    }

    assert labels >= {option.replace("_", " ") for option in QUEUE_OPTIONS.values()}


def test_context_suggests_should_stop(make_queue):
    make_queue("default")
    reads_lease_lost.enqueue()

    with pytest.raises(AttributeError, match=r"'lease_lost': use context\.should_stop"):
        drain("default", raise_errors=True)


def test_import_suggests_too_many_attempts():
    with pytest.raises(ImportError, match=r"did you mean 'TooManyAttempts'\?"):
        from django_mqlite.testing import TooManyDeliveries  # noqa: F401, PLC0415

    assert not hasattr(testing, "TooManyTasks")


def test_unknown_name_of_a_lazy_module_raises_attribute_error():
    with pytest.raises(AttributeError, match=r"'django_mqlite\.types' has no attribute 'Clok'"):
        import_module("django_mqlite.types").Clok  # noqa: B018 - it raises


def test_new_key_is_in_types(db):
    assert type(AccessKey.objects.create_key("shop", send=["jobs"])) is NewKey


def test_call_has_a_task_and_a_draft_has_none(make_queue):
    make_queue("default")

    with pytest.raises(TypeError, match=r"Call\(\) takes a task and its arguments, not 'Ada'"):
        Call("Ada")
    with pytest.raises(TypeError, match=r"takes objects of django_mqlite\.task_backend\.Draft"):
        reads_lease_lost.enqueue_many([TaskDraft(), Call(reads_lease_lost)])

    assert Call(reads_lease_lost, task="wave").kwargs == {"task": "wave"}
    assert not Message.objects.exists()


def parse(line):
    name, *arguments = line.split()
    return load_command_class("django_mqlite", name).create_parser("", name).parse_args(arguments)


@pytest.mark.parametrize(
    ("line", "flags"),
    [
        ("runworker --queue mail", "--queues"),
        ("runworker --pr=2", "--prefetch or --processes"),
        ("rundev --norel", "--noreload"),
        ("runreaper --on", "--once"),
        ("runbroker --tok tokens.txt", "--tokens-file"),
        ("mqlite worker --thr 2", "--threads"),
        ("mqlite retry --err OSError", "--error-class or --error"),
        ("mqlite stats --trace", "--traceback"),
        ("mqlite --trace stats", "--traceback"),
        ("mqlite retry --qu jobs", "--queue"),
        ("rundev --verb 2", "--verbosity"),
    ],
)
@pytest.mark.parametrize(("variable", "value"), [("COLUMNS", "20"), ("FORCE_COLOR", "1")])
def test_abbreviated_flag_is_refused_with_the_whole_flag(monkeypatch, line, flags, variable, value):
    monkeypatch.setenv(variable, value)

    with pytest.raises(CommandError) as raised:
        parse(line)

    suggested = str(raised.value).partition("Did you mean ")[2].removesuffix("?")
    assert set(suggested.split(" or ")) == set(flags.split(" or "))


@pytest.mark.parametrize("line", ["runworker --xyz", "mqlite stats extra -", "runreaper -- --once"])
def test_other_unknown_argument_gets_no_suggestion(line):
    with pytest.raises(CommandError, match=r"unrecognized arguments: [^?]*$"):
        parse(line)


def test_abbreviated_flag_changes_nothing(queue):
    enqueue("jobs", 1)

    with pytest.raises(CommandError, match=r"Did you mean --yes\?"):
        call_command("mqlite", "empty", "jobs", "--y")

    assert Message.objects.count() == 1


@pytest.mark.parametrize("command", ["retry", "purge jobs", "export jobs", "list", "discard"])
def test_error_is_the_short_form_of_error_class(command):
    assert parse(f"mqlite {command} --error OSError").error_class == "OSError"


def test_flag_is_not_taken_for_a_longer_one():
    options = parse("mqlite retry jobs --force")

    assert (options.force, options.force_color) == (True, False)
