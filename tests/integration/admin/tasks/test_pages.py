"""The pages of tasks, and the tasks in the overview."""

import re
from contextlib import contextmanager
from datetime import date
from html import unescape

import pytest
from django.contrib import admin
from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.auth.models import User
from django.urls import reverse
from django.utils import translation
from django.utils.html import strip_tags

from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.admin.queues.model_admin import QueueAdmin
from django_mqlite.admin.tasks.model_admin import TaskAdmin
from django_mqlite.models import Message, Queue, Task
from django_mqlite.task_backend import catalog
from tests.integration.admin.conftest import VIEW
from tests.integration.admin.pages import MESSAGES, QUEUES, notices, text_of
from tests.integration.mqlite_command.calls import answer
from tests.integration.tasks import calls
from tests.support.extensions import without_tasks
from tests.support.task_runs import (
    PLANTED,
    SIX_TASKS,
    deliver,
    enqueue_call,
    new_entry,
    record,
    record_jump,
)

pytestmark = pytest.mark.usefixtures("queue")

TASKS = reverse("admin:django_mqlite_task_changelist")
ECHO = calls.echo.module_path


@pytest.fixture
def reader(make_staff):
    return make_staff(*VIEW, "view_task")


@pytest.fixture
def defined(monkeypatch, make_queue):
    """Make the tasks of the tests' own module the project's."""
    make_queue("default")
    monkeypatch.setattr(catalog, "task_modules", lambda: [calls])


@pytest.fixture
def restrict(monkeypatch):
    """Replace a method of a registered admin, as a project's subclass would."""

    def restrict(model, **methods):
        registered = admin.site.get_model_admin(model)
        monkeypatch.setattr(registered, "__class__", type("Own", (type(registered),), methods))

    return restrict


def page_of(task):
    return f"{TASKS}{task}/change/"


def words(html):
    return " ".join(unescape(strip_tags(re.sub("<(td|dd|small|br)", r" <\1", html))).split())


def rows(response):
    body = re.findall("<tbody>(.*?)</tbody>", text_of(response), re.DOTALL)[-1]
    return [words(row) for row in re.findall("<tr>(.*?)</tr>", body, re.DOTALL)]


def problems(client):
    return re.search("<ul [^>]*mqlite-problems.*?</ul>", text_of(client.get(QUEUES)), re.DOTALL)[0]


@contextmanager
def worker():
    entry = new_entry()
    yield entry
    entry.remove()


@pytest.fixture
def two_runs(clock):
    """A completed and a failed run with a secret."""
    with worker() as entry:
        for error in (None, ValueError("<b>hunter2 is wrong")):
            enqueue_call("shop.mail", to="<ann>", password="hunter2")
            failed = deliver(entry, clock, error=error)
    return failed


@pytest.mark.sample
def test_planted_slow_task_is_one_click_from_the_overview(reader, clock):
    for task in SIX_TASKS:
        record(task, [(ago, 20, False) for ago in range(1, 100)])
    clock.advance(60)
    assert notices(problems(reader)) == ["quiet No worker is running"]
    with worker() as entry:
        for n in range(20):
            for task in SIX_TASKS if n < 6 else [PLANTED]:
                enqueue_call(task, n)
                error = TimeoutError("no answer") if task == PLANTED and n % 10 < 3 else None
                deliver(entry, clock, ms=800 if task == PLANTED else 20, error=error)

    line = problems(reader)
    title, url = re.search('<strong>(.*?)</strong>.*?href="([^"]*)"', line, re.DOTALL).groups()
    page = words(text_of(reader.get(url)))

    assert title == (
        "shop.tasks.resize: median run time rose from ~20 ms to ~800 ms, "
        "failure rate rose from 0 % to 30 %"
    )
    assert [task for task in SIX_TASKS if task in line] == [PLANTED]
    assert "Failure rate rose from 0 % to 30 % at about" in page
    assert "TimeoutError: no answer" in page
    assert rows(reader.get(url))[0] == "Completed 0 s ago resize(19) 800 ms 0 ms"
    first, *others = rows(reader.get(TASKS))
    assert (first.split()[0], len(others)) == (PLANTED, 5)
    assert " 119 5 % " in first
    assert " ~20 ms TimeoutError " in first
    assert "95th percentile: ~800 ms" in page


def test_overview_names_three_tasks_and_counts_all(reader):
    for task in SIX_TASKS[:4]:
        record_jump(task)

    line = problems(reader)

    assert line.count("shop.tasks.") == 2 * 3
    assert f'href="{TASKS}"' in line.partition("4 tasks are slower or fail more often")[2]


def test_user_without_permission_gets_a_count_and_no_page(viewer):
    record_jump()

    assert words(problems(viewer)) == "Warning 1 task is slower or fails more often"
    assert [viewer.get(url).status_code for url in (TASKS, page_of(PLANTED))] == [403, 403]


@pytest.mark.sample
def test_list_is_filtered_by_name_and_period(reader):
    record("shop.mail", [(300, 20, False), (1, 20, False)])
    record("shop.index", [(1, 20, False)])

    runs = {
        query: [row.split()[:2] for row in rows(reader.get(f"{TASKS}?{query}"))]
        for query in ("q=MAIL", "q=mail&period=hour", "q=%00&period=week")
    }

    assert list(runs.values()) == [
        [["shop.mail", "2"]],
        [["shop.mail", "1"]],
        [["No", "task"]],
    ]


def test_long_list_is_cut_until_all_are_requested(reader, monkeypatch):
    monkeypatch.setattr(TaskAdmin, "list_per_page", 4)
    for task in SIX_TASKS:
        record(task, [(0, 20, False)])

    response = reader.get(TASKS + "?period=hour")

    assert '2 more: <a href="?period=hour&amp;all=1">' in text_of(response)
    assert (len(rows(response)), len(rows(reader.get(TASKS + "?all=1")))) == (4, 6)


def test_defined_task_is_listed_before_its_first_run(reader, defined):
    assert f"{ECHO} 0 – – – –" in rows(reader.get(TASKS))
    assert rows(reader.get(page_of(ECHO)))[0].startswith("No runs to show.")


def test_run_is_offered_for_defined_tasks_with_the_permission(reader, make_staff, defined):
    record("shop.mail", [(0, 20, False)])
    runner, form = make_staff("view_task", "run_task"), f"{TASKS}{ECHO}/run/"

    for url in (TASKS, page_of(ECHO)):
        assert f'href="{form}"' in text_of(runner.get(url))
        assert "/run/" not in text_of(reader.get(url))
    assert "shop.mail/run/" not in text_of(runner.get(TASKS))
    assert runner.post(f"{TASKS}shop.mail/run/").status_code == 404
    assert runner.post(f"{TASKS}os.system/run/").status_code == 404
    for client in (reader, make_staff("run_task")):
        assert client.post(form, {"argument-value": "1"}).status_code == 403
    assert not Message.objects.exists()
    assert runner.post(form, {"argument-value": "1"}).url == page_of(ECHO)
    assert Message.objects.get().subject == ECHO


@pytest.mark.parametrize(
    ("model", "method", "replacement", "status"),
    [
        (Queue, "get_queryset", lambda self, request: Queue.objects.filter(name="jobs"), 403),
        (Task, "has_run_permission", lambda self, request, obj=None: str(obj) != ECHO, 403),
        (Task, "has_view_permission", lambda self, request, obj=None: str(obj) != ECHO, 404),
    ],
)
def test_restricted_task_is_not_run(
    make_staff, defined, restrict, model, method, replacement, status
):
    record(ECHO, [(0, 20, False)])
    runner, form = make_staff("view_task", "run_task"), f"{TASKS}{ECHO}/run/"

    restrict(model, **{method: replacement})

    assert form not in text_of(runner.get(TASKS))
    assert runner.post(form, {"argument-value": "1"}).status_code == status
    assert not Message.objects.exists()


def test_typed_arguments_are_shown_as_plain_values(reader, defined, settings, clock):
    settings.TASKS = {
        "default": {**settings.TASKS["default"], "OPTIONS": {"TYPED_ARGUMENTS": True}}
    }
    calls.echo.enqueue(date(2030, 1, 2))
    with worker() as entry:
        deliver(entry, clock, queue="default")

    assert "(value='2030-01-02')" in rows(reader.get(page_of(ECHO)))[0]


def test_removed_task_is_listed_for_thirty_days(reader, clock):
    record("shop.mail", [(29 * 1_440, 20, False)])
    record("shop.gone", [(31 * 1_440, 20, False)])

    assert rows(reader.get(TASKS)) == ["shop.mail 0 – – – –"]
    assert "last run 29 d ago" in words(text_of(reader.get(page_of("shop.mail"))))
    assert reader.get(page_of("shop.gone")).status_code == 404


def test_pages_need_no_tasks_backend(reader, two_runs, monkeypatch):
    without_tasks(monkeypatch)

    assert len(rows(reader.get(TASKS))) == 1
    assert "to='<ann>'" in rows(reader.get(page_of("shop.mail")))[0]


def test_page_escapes_and_links_to_messages(reader, two_runs):
    text = text_of(reader.get(page_of("shop.mail")))

    assert "<ann>" not in text
    assert "ValueError:</strong> &lt;b&gt;hunter2 is wrong" in text
    assert f'<a href="{MESSAGES}{two_runs.pk}/change/">' in text
    assert f'<a href="{MESSAGES}?task=shop.mail">' in text


def test_odd_name_has_a_page(reader):
    record("<b>/a_3F?#%", [(0, 20, True)])

    text = text_of(reader.get(TASKS))
    url = re.search('<th scope="row"><a href="([^"]*/task/[^"]+)"', text)[1]

    assert "<b>/" not in text + text_of(reader.get(url))


def test_admin_log_leads_to_the_page(reader, two_runs):
    task = Task(key="task:shop.mail")
    LogEntry.objects.log_actions(User.objects.get().pk, [task], CHANGE)

    assert len(rows(reader.get(LogEntry.objects.get().get_admin_url()))) == 2


@pytest.mark.parametrize(
    ("permissions", "setting", "shown", "hidden"),
    [
        (["view_message", "view_body"], ["password"], "password='********'", "hunter2"),
        (["view_message"], [], "ValueError", "hunter2|ann"),
        (["view_body"], [], "Failed attempt 0 s", "hunter2|ann|ValueError|#"),
    ],
)
def test_content_is_masked_or_hidden(
    make_staff, two_runs, settings, permissions, setting, shown, hidden
):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": setting}
    client = make_staff("view_task", *permissions)

    text = words(text_of(client.get(page_of("shop.mail"))) + text_of(client.get(TASKS)))

    assert shown in text
    assert not re.search(hidden, text)


def test_run_without_readable_arguments_says_why(reader, clock):
    with worker() as entry:
        for argument in ("deleted", "id reused", "x" * 20_000, "y" * 300):
            enqueue_call("shop.mail", argument)
            deliver(entry, clock)
    deleted, reused, *_ = Message.objects.order_by("pk")
    deleted.delete()
    Message.objects.filter(pk=reused.pk).update(subject="shop.other")

    shown = [re.search("ago (.*) 20 ms", row)[1] for row in rows(reader.get(page_of("shop.mail")))]

    gone = [f"#{id} has been deleted." for id in (reused.pk, reused.pk - 1)]
    assert shown == [f"mail('{'y' * 118}…)", "mail(…)", *gone]


def test_hidden_queue_is_left_out(reader, make_queue, restrict):
    make_queue("secret")
    record("shop.mail", [(0, 20, False)])
    record("", [(0, 20, False)])
    for task in ("shop.mail", "shop.spy"):
        record_jump(task, queue="secret")
    assert len(rows(reader.get(TASKS))) == 3

    restrict(Queue, get_queryset=lambda *both: QueueAdmin.get_queryset(*both).filter(name="jobs"))

    assert [row.split()[:2] for row in rows(reader.get(TASKS))] == [["shop.mail", "1"]]
    assert notices(problems(reader)) == ["quiet No worker is running"]
    assert reader.get(page_of("shop.spy")).status_code == 404


@pytest.mark.parametrize(
    "methods",
    [
        {"get_queryset": lambda *both: TaskAdmin.get_queryset(*both).exclude(key__contains="resi")},
        {"has_view_permission": lambda self, request, obj=None: str(obj) != PLANTED},
    ],
)
def test_hidden_task_is_left_out(reader, restrict, methods):
    record_jump()
    record("shop.mail", [(0, 20, False)])

    restrict(Task, **methods)

    assert [row.split()[0] for row in rows(reader.get(TASKS))] == ["shop.mail"]
    assert notices(problems(reader)) == ["quiet No worker is running"]
    assert reader.get(page_of(PLANTED)).status_code == 404


@pytest.mark.parametrize(
    "methods",
    [
        {"get_queryset": lambda *both: MessageAdmin.get_queryset(*both).filter(state="completed")},
        {"has_view_permission": lambda self, request, obj=None: not (obj and obj.errors)},
    ],
)
def test_hidden_message_is_left_out(reader, two_runs, restrict, methods):
    restrict(Message, **methods)

    response = reader.get(page_of("shop.mail"))

    assert [row.split()[0] for row in rows(response)] == ["Completed"]
    assert "ValueError" not in text_of(response) + text_of(reader.get(TASKS))


def test_pages_stay_within_their_queries(reader, clock, settings, django_assert_max_num_queries):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": ["password"]}
    with worker() as entry:
        for task in [*SIX_TASKS, *[PLANTED] * 6]:
            enqueue_call(task)
            deliver(entry, clock, error=ValueError())

    for url in (TASKS, page_of(PLANTED)):
        with django_assert_max_num_queries(9):
            text = text_of(reader.get(url))
        assert not re.search(r"<style|\sstyle=|<script(?![^>]*\s(src|type)=)", text)


@pytest.mark.parametrize(
    ("language", "expected"), [("de", "Fehlerquote stieg von"), ("es", "tasa de fallos subió de")]
)
def test_jump_is_translated(reader, language, expected):
    record_jump()

    with translation.override(language):
        assert expected in problems(reader)


@pytest.mark.parametrize(
    ("key", "order", "reverse"),
    [
        ("task", "abc", "cba"),
        ("runs", "bca", "acb"),
        ("failed", "cba", "abc"),
        ("trend", "cab", "bac"),
        ("run", "acb", "bca"),
        ("last-error", "cba", "bca"),
    ],
)
def test_tasks_are_sorted_by_any_column(reader, clock, monkeypatch, key, order, reverse):
    record("a", [(1, 9_000, False)])
    record("b", [(1_000, 10, number == 0) for number in range(5)])
    record("c", [(2, 500, number == 0) for number in range(2)])

    def follow_head(page):
        (query,) = re.findall(rf'href="(\?sort=-?{key})">', text_of(page).partition("<thead>")[2])
        return reader.get(TASKS + query)

    page = follow_head(reader.get(TASKS))

    assert "".join(row[0] for row in rows(page)) == order
    assert "".join(row[0] for row in rows(follow_head(page))) == reverse
    assert re.findall(r'aria-sort="(\w+)"', text_of(page)) == [
        "ascending" if key == "task" else "descending"
    ]
    assert "".join(task["task"] for task in answer("tasks", "--sort", key)["tasks"]) == order
    monkeypatch.setattr(TaskAdmin, "list_per_page", 1)
    assert [row[0] for row in rows(reader.get(TASKS, {"sort": key}))] == [order[0]]
