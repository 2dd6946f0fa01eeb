"""The tag {% mqlite_progress %} and the view that it polls. `tests/browser` tests its script."""

import re
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.exceptions import ImproperlyConfigured, SynchronousOnlyOperation
from django.core.management import call_command
from django.db import connection
from django.template import Context, RequestContext, Template
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import include, path
from django.utils import translation
from django.utils.functional import SimpleLazyObject

from django_mqlite.models import DeadLetter, Message
from django_mqlite.task_backend import Call
from django_mqlite.testing import drain
from django_mqlite.workflows import batch, send, workflow
from tests.support.operations import claim_one, overwrite

from .calls import echo, fail, note, reject

urlpatterns = [path("progress/", include("django_mqlite.progress.urls"))]
pytestmark = pytest.mark.urls(__name__)


@workflow()
def approval(flow):
    flow.context.set_progress(0.5, "sent for approval")
    return flow.wait("approved")


def render(result, options="", context=None):
    context = context or Context()
    context["result"] = result
    return Template(f"{{% load mqlite %}}{{% mqlite_progress result {options} %}}").render(context)


def url_of(result, options=""):
    return re.search(r'data-url="(.*?)"', render(result, options))[1]


def poll(url, *names):
    report = Client().get(url).json()
    return tuple(report[name] for name in ("status", *names)) if names else report["status"]


@pytest.mark.sample
@pytest.mark.parametrize(
    "given", [lambda r: r, lambda r: r.id, lambda r: UUID(r.id)], ids=["result", "id", "UUID"]
)
def test_bar_follows_a_task_through_a_retry(make_queue, given):
    make_queue("default")
    url = url_of(given(note.enqueue()))
    assert poll(url, "percent", "finished") == ("waiting", 0, False)

    message = claim_one("default")
    assert poll(url, "percent") == ("running", None)
    message.set_progress(0.29, "row 29")
    assert poll(url, "percent", "text") == ("running", 29, "row 29")
    message.abandon(delay=60, error="broken")
    assert poll(url, "percent", "finished") == ("retrying", 29, False)
    drain("default")
    assert poll(url, "percent", "text", "finished") == ("successful", 100, "", True)


def test_bar_escapes_bidirectional_controls(make_queue):
    make_queue("default")
    url = url_of(note.enqueue(), "show_error=True")
    message = claim_one("default")

    message.set_progress(0.5, "a\u202eb")
    assert poll(url, "text") == ("running", "a\\u202eb")

    message.reject("Broken", "a\u202eb")
    assert poll(url, "outcome", "error") == ("failed", "a\\u202eb", "a\u202eb")


def test_bar_follows_a_workflow(tasks_queue):
    url = url_of(result := approval.enqueue(), "show_result=True")
    drain("default")
    assert poll(url, "percent", "text") == ("running", 50, "sent for approval")

    send(result.id, "approved", {"by": 7})
    drain("default")
    assert poll(url, "result", "outcome") == ("successful", {"by": 7}, "")


@pytest.mark.parametrize(
    ("tasks", "status", "text"),
    [
        ([], "successful", "0 of 0 succeeded."),
        ([note, note], "successful", "2 of 2 succeeded."),
        ([note, reject], "failed", "1 of 2 succeeded. 1 failed."),
    ],
)
def test_batch_succeeds_only_with_all_members(tasks_queue, tasks, status, text):
    url = url_of(batch(map(Call, tasks)))
    assert poll(url) == "waiting"

    drain("default")

    assert poll(url, "percent", "text") == (status, 100, text)


def test_running_batch_is_counted_in_two_queries(tasks_queue, django_assert_num_queries):
    url = url_of(batch([Call(reject), Call(note.using(run_after=60))]).id)
    drain("default")

    counts = {"total": 2, "succeeded": 0, "failed": 1, "pending": 1}
    with django_assert_num_queries(2):
        assert poll(url, "percent", "batch") == ("running", 50, counts)


@pytest.mark.parametrize(
    ("call", "option", "other", "text"),
    [
        (Call(echo, "a secret"), "show_result", "show_error", "a secret"),
        (Call(fail), "show_error", "show_result", "This task failed"),
        (Call(reject), "show_error", "show_result", "no user 7"),
    ],
)
def test_outcome_is_revealed_only_on_request(tasks_queue, client, call, option, other, text):
    result = call.task.enqueue(*call.args)
    drain("default")

    for options in ("", f"{other}=True"):
        assert text not in render(result, options) + client.get(url_of(result, options)).text
    assert poll(url_of(result, f"{option}=True"), "outcome")[1] == text


def test_text_is_escaped_even_without_autoescape(tasks_queue):
    result = note.enqueue()
    claim_one("default").set_progress(0.5, '"><b>')

    html = render(result, context=Context(autoescape=False))

    assert (html.count("<b>"), html.count("&quot;&gt;&lt;b&gt;")) == (0, 2)


def test_success_without_a_stored_result_is_unknown(tasks_queue, set_tasks):
    set_tasks(OPTIONS={"RESULT_TTL": 0})
    url = url_of(note.enqueue())

    drain("default")

    assert poll(url, "percent", "finished") == ("unknown", 0, True)


def test_shared_id_never_shows_the_call_of_another_queue(unique_queue, make_queue):
    make_queue("jobs", dedup_window=600)
    first, second = (
        note.using(message_id="x", queue_name=name).enqueue() for name in ("default", "jobs")
    )
    claim_one("jobs")

    assert (poll(url_of(first)), poll(url_of(second))) == ("waiting", "running")
    with pytest.raises(ValueError, match="several queues"):
        render("x")


def test_reused_id_does_not_change_an_earlier_bar(unique_queue, clock):
    url = url_of(first := reject.using(message_id="x").enqueue())
    clock.advance(601)
    note.using(message_id="x").enqueue()
    drain("default")

    assert [poll(url), poll(url_of(first)), poll(url_of("x"))] == ["failed", "failed", "successful"]


def test_token_does_not_fit_a_later_message_with_its_number(tasks_queue, clock):
    url = url_of(note.enqueue())

    overwrite(Message.objects.all(), enqueued_at=clock.ms + 1)

    assert poll(url) == "unknown"


@pytest.mark.parametrize(("into", "status"), [(None, "waiting"), ("jobs", "unknown")])
def test_redriven_task_is_found_by_a_new_bar(tasks_queue, queue, into, status):
    url = url_of(result := reject.enqueue())
    drain("default")

    DeadLetter.objects.redrive([result.id], into=into)

    assert (poll(url), poll(url_of(result.id))) == (status, "waiting")


@pytest.mark.parametrize(("options", "seconds"), [("", 86_400), ('max_age="2h"', 7_200)])
def test_token_expires(tasks_queue, clock, options, seconds):
    url = url_of(note.enqueue(), options)

    clock.advance(seconds - 1)
    assert poll(url) == "waiting"
    clock.advance(1)
    assert poll(url, "finished") == ("expired", True)


def test_changed_token_is_refused_without_a_query(tasks_queue, client, django_assert_num_queries):
    result = note.enqueue()
    changed = url_of(result, "show_result=True").split(":")[0] + ":" + url_of(result).split(":")[1]

    with django_assert_num_queries(0):
        assert {client.get(url).status_code for url in (changed, "/progress/ü:%00/")} == {410}


def test_poll_is_one_read_without_login_or_transaction(tasks_queue, client, settings, monkeypatch):
    login_required = "django.contrib.auth.middleware.LoginRequiredMiddleware"
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, login_required]
    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    url = url_of(note.enqueue())

    with CaptureQueriesContext(connection) as queries:
        response = client.get(url)

    (query,) = queries
    assert not re.search("body|result|errors", query["sql"])
    assert response.status_code == 200
    assert "no-store" in response["Cache-Control"]


def test_poll_uses_the_language_of_the_page(tasks_queue):
    with translation.override("es"):
        url = url_of(note.enqueue())

    assert poll(url, "label") == ("waiting", "En espera…")


@pytest.mark.parametrize("id", ["missing", "\0", "x" * 5_000], ids=len)
def test_id_of_no_task_is_unknown(db, id):
    assert 'data-status="unknown"' in render(id)


@pytest.mark.parametrize("result", [None, ""])
def test_missing_value_renders_nothing(result):
    assert render(result).strip() == ""


def test_mistakes_are_explained(tasks_queue, settings):
    with pytest.raises(TypeError, match="not a value of type int"):
        render(7)
    with pytest.raises(TypeError, match="without quotes"):
        render("x", 'show_error="False"')
    settings.ROOT_URLCONF = "tests.urls"
    with pytest.raises(ImproperlyConfigured, match=r"django_mqlite\.progress\.urls"):
        render(note.enqueue())


def test_script_gets_a_nonce_that_is_false_until_rendered(db, rf):
    class Nonce(SimpleLazyObject):
        def __bool__(self):
            return False

    request = rf.get("/")
    assert "nonce" not in render("x", context=RequestContext(request))

    request.csp_nonce = Nonce(lambda: "abc")
    for context in (RequestContext(request), Context({"csp_nonce": request.csp_nonce})):
        assert 'nonce="abc"' in render("x", context=context)
    assert "<script" not in render("x", "script=False")


def test_script_has_its_hashed_name(db, settings, tmp_path):
    settings.INSTALLED_APPS = ["django.contrib.staticfiles", *settings.INSTALLED_APPS]
    storage = "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"
    settings.STATIC_ROOT, settings.STORAGES = tmp_path, {"staticfiles": {"BACKEND": storage}}

    call_command("collectstatic", "--noinput", "--ignore=admin", verbosity=0)

    assert re.search(r"/progress\.\w{12}\.js", render("x"))


def test_async_view_must_render_the_bar_in_a_thread(make_queue):
    make_queue("default")
    result = note.enqueue()

    async def view():
        with pytest.raises(SynchronousOnlyOperation):
            render(result)
        return await sync_to_async(render)(result)

    assert 'data-status="waiting"' in async_to_sync(view)()


def test_bar_finds_a_result_with_naive_times(tasks_queue, settings):
    settings.USE_TZ, settings.TIME_ZONE = False, "America/Chicago"

    assert poll(url_of(echo.enqueue(7))) == "waiting"
