"""Find, redrive, purge and discard messages by their task."""

from datetime import timedelta

import pytest
from django.db import connection

from django_mqlite.message import TASK
from django_mqlite.models import Message
from django_mqlite.monitoring.store.find import lists
from django_mqlite.monitoring.store.find import postgresql as postgresql_find
from django_mqlite.operations.bulk import select
from django_mqlite.operations.changes import DISCARD, PURGE
from django_mqlite.operations.dead_letters import retrying
from django_mqlite.queue.support import batches, task_names
from django_mqlite.types import Page
from tests.support.engines import execute
from tests.support.extensions import without_tasks
from tests.support.reads import work_of

from . import calls

pytestmark = pytest.mark.usefixtures("tasks_queue")

MAIL, OTHER_MAIL = "shop.tasks.send_mail", "blog.tasks.send_mail"
LOOKALIKES = (
    "shop.tasks.resend_mail",
    "shop.tasks.send_mails",
    "shop.tasks.sendXmail",
    "shop.tasks.Send_mail",
    "shop.send_mail.other",
)


def stored(path, queue="default", **options):
    """Store a call of a task that is not in the code; return its sequence number."""
    call = {"content_type": TASK, "subject": path, **options}
    return Message.objects.enqueue(queue, b'{"args": [], "kwargs": {}}', **call).pk


def calls_of(task):
    """Select the calls of a task as the commands do."""
    path = task_names.task_path(connection, task)
    return Message.objects.filter(task_names.of_task(path), queue="default")


def store_lookalikes():
    for path in LOOKALIKES:
        stored(path)
    return stored(MAIL, content_type=None), stored("plain.send_mail", content_type=None)


def found(**criteria):
    """Return the ids of all pages, which have two each."""
    ids, position = [], None
    while True:
        page = Message.objects.find(after=position, limit=2, **criteria)
        ids, position = [*ids, *page.ids], page.next
        if position is None:
            return ids


@pytest.fixture
def known(monkeypatch):
    """The paths of the tasks in the code."""
    paths = []
    monkeypatch.setattr(task_names, "get_known_tasks", lambda: paths)
    return paths


@pytest.fixture(params=["short lists", "long lists"])
def _any_length(request, monkeypatch):
    if request.param == "long lists":
        monkeypatch.setattr(lists, "MAX_CANDIDATES", 1)
        monkeypatch.setattr(postgresql_find, "MANY", 0)
        monkeypatch.setattr(postgresql_find, "RECENT", 4)


@pytest.mark.usefixtures("_any_length")
@pytest.mark.sample
def test_search_finds_tasks_by_name_newest_first():
    ids = [stored(path) for path in (MAIL, OTHER_MAIL) * 3]
    plain, _ = store_lookalikes()
    longer = Message.objects.get(subject="shop.tasks.send_mails").pk
    prefix = stored("send_mail now", content_type=None)
    repeats_its_name = stored("send_mail.tasks.send_mail")

    assert found(text="send_mail") == [repeats_its_name, *ids[::-1], prefix]
    assert found(text=MAIL) == [plain, *ids[-2::-2], longer]
    assert found(text="send_mail", task=OTHER_MAIL) == ids[::-2]
    assert found(text="send%") == found(text="mail") == []


@pytest.mark.usefixtures("_any_length")
def test_task_combines_with_the_other_criteria(make_queue, clock):
    make_queue("mail")
    retrying, dead = stored(MAIL), stored(MAIL)
    first, second = Message.objects.claim("default", limit=2)
    first.abandon(delay=600)
    second.reject("Refused")
    clock.advance(60)
    head, blocked = (stored(MAIL, "mail", group_id="g") for _ in range(2))
    scheduled = stored(MAIL, delay=60)
    store_lookalikes()
    cases = [
        ({}, [scheduled, blocked, head, dead, retrying]),
        ({"queue": "default"}, [scheduled, dead, retrying]),
        ({"group": "g"}, [blocked, head]),
        ({"state": "dead_lettered"}, [dead]),
        ({"state": "scheduled"}, [scheduled, retrying]),
        ({"state": "retrying"}, [retrying]),
        ({"state": "blocked"}, [blocked]),
        ({"since": clock.now}, [scheduled, blocked, head]),
        ({"until": clock.now - timedelta(seconds=1), "queue": "default"}, [dead, retrying]),
        ({"containing": "kwargs", "queue": "mail"}, [blocked, head]),
    ]

    for criteria, expected in cases:
        assert found(task="send_mail", **criteria) == expected, criteria
    assert found(text="send_mail", state="dead_lettered") == [dead]


def test_search_reports_that_it_may_omit_tasks(monkeypatch, known):
    monkeypatch.setattr(task_names, "MAX_SUBJECTS", 3)
    removed, current = stored("zoo.tasks.send_mail"), stored(MAIL)
    known.append(MAIL)
    assert not Message.objects.find(text="send_mail").may_omit_tasks
    for number in range(7):
        stored(f"order.{number}", content_type=None)

    page = Message.objects.find(text="send_mail")

    assert (page.ids, page.may_omit_tasks) == ((current,), True)
    assert found(text="zoo.tasks.send_mail") == [removed]
    with pytest.raises(ValueError, match="Several tasks"):  # a selection reads all subjects
        calls_of("send_mail")


def test_project_without_tasks_does_not_search_for_them(monkeypatch):
    monkeypatch.setattr(task_names, "MAX_SUBJECTS", 1)
    without_tasks(monkeypatch)
    ids = tuple(stored(f"order {number}", content_type=None) for number in range(2))

    assert Message.objects.find(text="order") == Page(ids=ids, next=None)


OPERATIONS = {
    "discard": lambda: DISCARD,
    "redrive": lambda: retrying("default", discarded=True),
    "purge": lambda: PURGE,
}


def change(operation, task, limit=None, progress=None):
    return select(calls_of(task), OPERATIONS[operation](), limit).apply(progress)


def states(operation):
    """Put all messages in the state the operation needs; return a function for those changed."""
    if operation != "discard":
        Message.objects.all().discard()
    before = set(Message.objects.values_list("pk", "state"))
    return lambda: sorted(id for id, _ in before - set(Message.objects.values_list("pk", "state")))


@pytest.mark.parametrize("operation", OPERATIONS)
def test_operation_changes_only_the_messages_of_the_task(operation, make_queue, monkeypatch):
    monkeypatch.setattr(batches, "BATCH", 2)
    store_lookalikes()
    stored(MAIL, make_queue("mail").name)
    ids = [stored(MAIL) for _ in range(4)]
    calls.bare.enqueue()
    changed, progress = states(operation), []

    assert change(operation, MAIL, limit=1) == 1
    assert change(operation, "send_mail", progress=progress.append) == 3
    assert (changed(), progress) == (ids, [2, 3])
    assert change(operation, calls.bare.using(priority=5)) == 1
    assert change(operation, "tasks.resend_mail") == 0


@pytest.mark.parametrize("operation", OPERATIONS)
def test_unclear_task_changes_nothing(operation, known):
    for path in (MAIL, OTHER_MAIL, "old.tasks.report"):
        stored(path)
    stored("order.placed", content_type=None)
    known.append("shop.tasks.report")
    changed = states(operation)
    cases = [
        ("send_mail", ValueError, f"Several tasks are named 'send_mail': {OTHER_MAIL}, {MAIL}"),
        ("report", ValueError, "old.tasks.report, shop.tasks.report. Pass one of these paths"),
        ("reprot", ValueError, "No task is named 'reprot'.* Did you mean 'report'"),
        ("shop.tasks.reprot", ValueError, "no task 'shop.tasks.reprot'.* Did you mean 'report'"),
        ("placed", ValueError, "No task is named"),
        ("shop.tasks.*", ValueError, "without wildcards"),
        ("send%", ValueError, "without wildcards"),
        ("", ValueError, "task must have 1 to"),
        (calls.bare.func, TypeError, "task must be a Task"),
    ]

    for task, error, text in cases:
        with pytest.raises(error, match=text):
            change(operation, task)
    assert changed() == []


@pytest.mark.parametrize("is_analyzed", [False, True])
@pytest.mark.not_on_libsql("counts SQLite's steps")
@pytest.mark.usefixtures("new_tables")
@pytest.mark.sample
def test_search_does_not_read_all_messages(monkeypatch, is_analyzed):
    # The limits shrink with the table, which a planner would otherwise rightly scan.
    monkeypatch.setattr("django_mqlite.store.lookup.SAMPLE", 20)
    monkeypatch.setattr(postgresql_find, "MANY", 20)
    monkeypatch.setattr(postgresql_find, "RECENT", 60)
    stored("shop.tasks.rare")
    Message.objects.discard(stored(MAIL))
    for subject, content_type in (("order.placed", None), (MAIL, TASK)):
        Message.objects.enqueue_many(
            "default", [b"{}"] * 5_000, subject=subject, content_type=content_type
        )
    if is_analyzed:
        execute(connection, "ANALYZE")
    searches = [
        lambda: Message.objects.find(text="send_mail"),
        lambda: Message.objects.find(text="rare"),
        lambda: Message.objects.find(text="placed"),
        lambda: Message.objects.find(text=MAIL, state="dead_lettered"),
        lambda: Message.objects.find(task=MAIL, state="locked"),
        lambda: calls_of(MAIL).filter(state="dead_lettered").count(),
        lambda: calls_of(MAIL).filter(state="dead_lettered").delete(),
    ]
    searches[0]()  # the first one passes the index entries that earlier tests have rolled back

    assert work_of(Message.objects.filter(reply_to="nobody").count) > 3_000
    assert {n: work for n, work in enumerate(map(work_of, searches)) if work > 1_500} == {}


@pytest.mark.parametrize(
    ("names", "stored"),
    [("ready active READY", "active"), ("running locked", "locked"), ("waiting", "deferred"),
     ("failed dead dead-lettered", "dead_lettered"), ("successful completed", "completed")],
)  # fmt: skip
def test_find_accepts_the_states_of_the_command_line(make_queue, names, stored):
    make_queue("jobs", retain_completed=60)
    Message.objects.enqueue_many("jobs", range(5))
    _, deferred, failed, completed = Message.objects.claim("jobs", limit=4)
    deferred.defer()
    failed.reject("Broken")
    completed.complete()

    pages = [Message.objects.find(queue="jobs", state=name) for name in names.split()]

    assert {page.ids for page in pages} == {(Message.objects.get(state=stored).pk,)}
