"""The tenants of django-tenants share no Celery work. tests/neighbors has the real package."""

from contextlib import contextmanager

import pytest
from celery import chord, group
from django.db import connections

from django_mqlite.celery import owners
from django_mqlite.celery.exceptions import NotSupported
from django_mqlite.celery.extension import CeleryExtension
from django_mqlite.celery.models import Record
from django_mqlite.celery.results.sweep import sweep
from django_mqlite.celery.runs import running
from django_mqlite.celery.sending.by_name import sender_of
from django_mqlite.conf import TENANT_MIDDLEWARE
from django_mqlite.middleware import TenantMiddleware
from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import drain
from tests.integration.tasks.test_progress_bar import poll, url_of

from .test_callers import send_while_the_outer_thread_awaits_the_loop
from .test_foreign_backends import InDatabase

pytestmark = pytest.mark.urls("tests.integration.tasks.test_progress_bar")

TENANTS = ("acme", "globex")
RANDOM = "0b9c1a52-7c0e-4b53-9d0c-5f4f1f1f7a11"

any_id = pytest.mark.parametrize("id", ["report-7", RANDOM], ids=["chosen", "random"])


def active():
    return getattr(connections["default"], "schema_name", "public")


@contextmanager
def tenant(schema):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(connections["default"], "schema_name", schema, raising=False)
        yield


def in_each(function, schemas=TENANTS):
    results = []
    for schema in schemas:
        with tenant(schema):
            results.append(function())
    return results


@contextmanager
def release_0_9_0():
    """Store as that release did: only messages have a schema."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owners, "has_schemas", lambda: False)
        yield


@pytest.fixture(autouse=True)
def schemas(settings, monkeypatch):
    settings.MQLITE = {"MIDDLEWARE": [TENANT_MIDDLEWARE]}
    monkeypatch.setattr(
        TenantMiddleware,
        "around_delivery",
        lambda _, message: tenant((message.properties or {}).get("schema", "public")),
    )


@pytest.fixture
def where(task):
    return task(lambda *_: active(), name="where")


@pytest.fixture
def refuse(task):
    @task
    def refuse(*_):
        raise KeyError(active())

    return refuse


@pytest.fixture
def states(app):
    return lambda id, schemas=TENANTS: in_each(lambda: app.AsyncResult(id).state, schemas)


@any_id
@pytest.mark.parametrize("app_settings", [{}, {"changes": {"result_cache_max": 10}}], ids=str)
def test_tenants_with_one_id_read_their_own_results(app, where, id):
    in_each(lambda: where.apply_async(task_id=id))
    drain()

    assert in_each(lambda: app.AsyncResult(id).get()) == [*TENANTS]
    assert in_each(lambda: app.AsyncResult(id).result) == [*TENANTS]


@any_id
def test_tenants_with_one_id_read_their_own_failures(app, refuse, id):
    in_each(lambda: refuse.apply_async(task_id=id))
    drain()

    assert in_each(lambda: app.AsyncResult(id).result.args[0]) == [*TENANTS]


@any_id
def test_other_tenant_sees_no_progress(app, task, states, id):
    @task(bind=True)
    def load(self):
        self.update_state(state="PROGRESS")
        with running(None):  # as in another process
            return states(id, ("globex", "public", "acme"))

    with tenant("acme"):
        result = load.apply_async(task_id=id)
    drain()

    assert result.get() == ["PENDING", "PROGRESS", "PROGRESS"]
    assert not Record.objects.filter(kind="result").exists()


@any_id
@pytest.mark.parametrize(("name", "state"), [("where", "SUCCESS"), ("refuse", "FAILURE")])
def test_result_is_read_and_forgotten_only_by_its_tenant(request, app, states, id, name, state):
    with tenant("acme"):
        request.getfixturevalue(name).apply_async(task_id=id)
    drain()

    in_each(app.AsyncResult(id).forget, ["globex"])
    assert states(id) == [state, "PENDING"]
    in_each(app.AsyncResult(id).forget, ["acme"])
    assert states(id) == ["PENDING", "PENDING"]


@any_id
def test_public_schema_reads_its_own_result_or_the_only_one(app, where, id):
    read = []
    for schema in (*TENANTS, "public"):
        with tenant(schema):
            where.apply_async(task_id=id)
        drain()
        read.append(app.AsyncResult(id).result)

    assert read == ["acme", None, "public"]


@any_id
def test_public_schema_revokes_and_forgets_the_only_task(app, where, states, id):
    with tenant("acme"):
        where.apply_async(task_id=id)

    app.AsyncResult(id).revoke()
    sweep("default", limit=10)
    assert states(id) == ["REVOKED", "PENDING"]
    app.AsyncResult(id).forget()
    assert states(id) == ["PENDING", "PENDING"]


def test_public_schema_ends_a_task_by_its_uuid_and_revokes_a_link(app, where, states):
    with tenant("acme"):
        last = (where.s() | where.s()).delay()
        waiting = where.apply_async(countdown=600)

    last.revoke()
    app.backend.mark_as_done(waiting.id, 7)
    drain()

    assert states(last.id) == ["REVOKED", "PENDING"]
    assert states(waiting.id) == ["SUCCESS", "PENDING"]


@any_id
@pytest.mark.parametrize("is_sent", [True, False], ids=["waiting", "unsent"])
def test_revoke_leaves_the_task_of_another_tenant(app, where, states, id, is_sent):
    steps = [
        lambda: in_each(lambda: where.apply_async(task_id=id)),
        lambda: in_each(app.AsyncResult(id).revoke, ["acme"]),
    ]

    for step in steps if is_sent else reversed(steps):
        step()
    drain()

    assert states(id) == ["REVOKED", "SUCCESS"]


@any_id
def test_revoke_leaves_the_delay_of_another_tenants_link(app, where, id):
    with tenant("acme"):
        (where.s() | where.s().set(task_id=id, countdown=600)).delay()

    in_each(app.AsyncResult(id).revoke, ["globex"])
    drain()

    link = Message.objects.latest("pk")
    assert link.state == "scheduled"
    assert (link.visible_at - link.enqueued_at).total_seconds() > 500


def test_redrive_resets_only_its_own_state(refuse, states):
    in_each(lambda: refuse.apply_async(task_id="report-7"))
    drain()

    DeadLetter.objects.redrive([DeadLetter.objects.earliest("pk").pk])

    assert states("report-7") == ["PENDING", "FAILURE"]


@any_id
def test_sweep_in_a_tenant_revokes_a_deleted_task_for_its_own(where, states, id):
    with tenant("acme"):
        where.apply_async(task_id=id)
    Message.objects.all().delete()

    in_each(lambda: sweep("default", limit=10), ["globex"])

    assert states(id) == ["REVOKED", "PENDING"]


def test_other_backend_stores_a_swept_end_in_its_tenant(app, where, monkeypatch):
    where.backend, schemas = InDatabase(app), []
    monkeypatch.setattr(InDatabase, "set", lambda *_: schemas.append(active()))
    with tenant("acme"):
        where.delay()
    Message.objects.all().discard()

    in_each(lambda: sweep("default", limit=10), ["globex"])
    drain()

    assert schemas == ["acme"]


@any_id
def test_tenants_with_one_id_have_their_own_saved_groups(app, where, id):
    saved = in_each(lambda: app.GroupResult(id, [where.delay()]).save())

    assert in_each(lambda: app.GroupResult.restore(id)) == saved
    assert app.GroupResult.restore(id) is None
    in_each(saved[0].delete, ["acme"])
    assert in_each(lambda: app.GroupResult.restore(id)) == [None, saved[1]]
    assert app.GroupResult.restore(id) == saved[1]


def test_values_of_the_backend_belong_to_their_schema(app):
    in_each(lambda: app.backend.set("key", active()))
    in_each(lambda: app.backend.delete("key"), ["acme"])

    assert in_each(lambda: app.backend.get("key"), [*TENANTS, "public"]) == [None, "globex", None]


def chord_with(id, member, body):
    header = [member.s().set(task_id=f"part-{n}") for n in (1, 2)]
    return chord(header, body.s(), task_id=id).apply_async(task_id="sum-7")


@any_id
def test_tenants_with_one_id_have_their_own_chords(app, where, echo, id):
    schemas = (*TENANTS, "public")
    results = in_each(lambda: chord_with(id, where, echo), schemas)
    assert {result.parent.id for result in results} == {id}

    drain()

    assert in_each(lambda: app.AsyncResult("sum-7").result, schemas) == [[s, s] for s in schemas]
    assert not Record.objects.filter(kind__in=("chord", "part")).exists()


def test_deleted_member_fails_only_its_own_chord(where, echo, states):
    in_each(lambda: chord_with("parts-7", where, echo))

    Message.objects.filter(pk=Message.objects.earliest("pk").pk).delete()
    drain()

    assert states("sum-7") == ["FAILURE", "SUCCESS"]


def test_retry_stays_with_its_task_although_that_selects_a_tenant(task, states):
    @task(bind=True)
    def visit(self):
        if self.request.retries:
            raise KeyError(active())
        with tenant("acme"):
            raise self.retry(countdown=0)

    result = visit.delay()
    drain()

    assert states(result.id, ["public", "acme"]) == ["FAILURE", "PENDING"]


@pytest.mark.parametrize("by", ["header", "schedule"])
def test_task_that_is_sent_for_a_tenant_belongs_to_that(app, where, states, by):
    if by == "header":
        where.apply_async(task_id="report-7", headers={"_schema_name": "acme"})
    else:
        sender_of(app, "where", (), {}, {"task_id": "report-7"})("default", {"schema": "acme"})
    drain()

    assert states("report-7") == ["SUCCESS", "PENDING"]


@any_id
def test_bar_shows_only_the_task_of_its_tenant(app, where, id):
    with tenant("acme"):
        (where.s() | where.s().set(task_id=id)).delay()
    urls = in_each(lambda: url_of(app.AsyncResult(id)))

    def statuses():
        return [
            in_each(lambda url=url: poll(url), [schema])[0]
            for url, schema in [*zip(urls, TENANTS, strict=True), (urls[1], "acme")]
        ]

    assert statuses() == ["waiting", "unknown", "unknown"]
    drain()
    assert statuses() == ["successful", "unknown", "unknown"]
    assert poll(url_of(id)) == "successful"


@any_id
def test_commands_find_only_the_tenants_message_by_its_id(where, id):
    def find():
        return [row[:2] for row in CeleryExtension().messages_of_ids("default", [id])]

    in_each(lambda: where.apply_async(task_id=id), ["acme"])
    own = [(Message.objects.get().pk, id)]
    assert in_each(find, [*TENANTS, "public"]) == [own, [], own]
    in_each(lambda: where.apply_async(task_id=id), ["globex"])
    assert in_each(find, ["acme", "public"]) == [own, []]


def test_tenant_erases_only_its_own_records(app, echo):
    def mentions():
        records = Record.objects.order_by("kind", "name").values_list("kind", "value", "body")
        return [kind for kind, *parts in records if "ann@" in f"{parts[0]}{bytes(parts[1])}"]

    in_each(lambda: app.backend.mark_as_done("report-7", "ann@example.com"))
    in_each(lambda: echo.delay("ann@example.com"))
    Message.objects.all().delete()

    with tenant("acme"):
        Message.objects.filter(queue="celery").erase("ann@example.com")
        assert mentions() == ["ended", "ended", "result", "result"]
        Message.objects.erase("ann@example.com")
    assert mentions() == ["ended", "result"]
    assert in_each(lambda: app.AsyncResult("report-7").result) == [None, "ann@example.com"]
    Message.objects.erase("ann@example.com")
    assert mentions() == []


@any_id
@pytest.mark.parametrize(("name", "state"), [("where", "SUCCESS"), ("refuse", "FAILURE")])
def test_result_of_0_9_0_belongs_to_its_tenant(request, app, states, id, name, state):
    with release_0_9_0():
        in_each(lambda: request.getfixturevalue(name).apply_async(task_id=id), ["acme"])
        drain()

    in_each(app.AsyncResult(id).forget, ["globex"])

    assert states(id, [*TENANTS, "public"]) == [state, "PENDING", state]


def test_group_and_chord_of_0_9_0_are_finished(app, where, echo):
    with release_0_9_0(), tenant("acme"):
        saved = chord_with("parts-7", where, echo).parent.save()
    in_each(lambda: chord_with("parts-7", where, echo), ["globex"])

    drain()

    assert in_each(lambda: app.AsyncResult("sum-7").result) == [[s, s] for s in TENANTS]
    with tenant("acme"):
        assert app.GroupResult.restore(saved.id).get() == ["acme", "acme"]


@any_id
@pytest.mark.parametrize(("hours", "state"), [(2, "REVOKED"), (4, "SUCCESS")])
def test_mark_of_0_9_0_revokes_a_new_call_for_three_hours(
    app, where, states, clock, id, hours, state
):
    with release_0_9_0(), tenant("acme"):
        app.AsyncResult(id).revoke()
    clock.advance(hours * 3600)

    in_each(lambda: where.apply_async(task_id=id), ["acme"])
    drain()

    assert states(id) == [state, "PENDING"]
    assert not Record.objects.filter(kind="revoked").exists()


def test_release_0_9_0_reads_the_results_of_generated_ids(where, refuse, states):
    with tenant("acme"):
        ids = [where.delay().id, refuse.delay().id]
    drain()

    with release_0_9_0():
        assert [states(id, ["acme"]) for id in ids] == [["SUCCESS"], ["FAILURE"]]


def test_tenant_lists_and_purges_its_own_tasks_of_a_shared_queue(app, echo):
    in_each(lambda: echo.delay(active()))

    with tenant("acme"), app.connection_for_read() as connection:
        client = connection.default_channel.client
        assert (client.llen("celery"), len(client.lrange("celery", 0, -1))) == (2, 1)
        assert app.control.purge() == 1

    assert Message.objects.get(finished_at=None).properties["schema"] == "globex"


@pytest.mark.parametrize("count", [1, 2], ids=["task", "chain"])
def test_replacement_runs_in_the_active_schema_and_answers_the_sender(task, where, count):
    @task(bind=True)
    def route(self):
        with tenant("acme"):
            return self.replace(where.si() if count == 1 else where.si() | where.si())

    result = route.delay()
    drain()

    assert result.result == "acme"


@pytest.mark.parametrize("options", [{}, {"task_id": "parts-7"}], ids=str)
def test_chord_ends_although_a_member_leaves_its_schema(app, task, where, echo, options):
    @task
    def leave():
        connections["default"].schema_name = "public"

    with tenant("acme"):
        result = chord([leave.si() | where.si(), where.si()], echo.s(), **options).delay()
    drain()

    with tenant("acme"):
        assert app.AsyncResult(result.id).state == "SUCCESS"


@pytest.mark.parametrize("shape", ["chain", "group", "chord", "callback", "errback"])
def test_link_answers_the_sender_although_its_task_leaves_the_schema(task, where, states, shape):
    @task
    def leave():
        connections["default"].schema_name = "public"
        if shape == "errback":
            raise KeyError

    link = task(lambda: None, name="link").si().set(task_id="report-7")
    canvases = {
        "chain": lambda: leave.si() | link,
        "group": lambda: leave.si() | group(link, where.si()),
        "chord": lambda: leave.si() | chord([where.si(), where.si()], link),
        "callback": lambda: leave.si().set(link=link),
        "errback": lambda: leave.si().set(link_error=link),
    }
    with tenant("acme"):
        canvases[shape]().delay()
    drain()

    assert states("report-7") == ["SUCCESS", "PENDING"]


@pytest.mark.parametrize("hook", ["before_start", "on_success", "after_return"])
@pytest.mark.parametrize("sender", ["acme", "public"])
def test_task_that_a_hook_sends_belongs_to_the_active_schema(task, where, states, hook, sender):
    def send(*_):
        with tenant("globex"):
            where.apply_async(task_id="report-7")

    nightly = task(lambda: None, name="nightly", **{hook: send})
    with tenant(sender):
        nightly.delay()
    drain()

    assert states("report-7") == ["PENDING", "SUCCESS"]


def test_hook_that_sends_its_own_id_in_another_tenant_makes_no_retry(app, task, where):
    def send(*_):
        with tenant("globex"):
            where.apply_async(task_id="report-7")

    with tenant("acme"):
        task(lambda: "first", name="first", on_success=send).apply_async(task_id="report-7")
    drain()

    assert in_each(lambda: app.AsyncResult("report-7").result) == ["first", "globex"]


def test_link_that_the_public_schema_sends_for_a_tenant_belongs_to_that(where, states):
    result = (where.si() | where.si().set(headers={"_schema_name": "globex"})).delay()
    drain()

    assert (result.result, states(result.id)) == ("globex", ["PENDING", "SUCCESS"])


def test_public_id_without_a_message_yet_is_not_taken_for_a_tenants(app, where, states):
    with tenant("acme"):
        where.apply_async(task_id="report-7")
    (where.si() | where.si()).apply_async(task_id="report-7")

    app.control.revoke("report-7")
    drain()

    assert states("report-7", ["acme", "public"]) == ["SUCCESS", "REVOKED"]


def test_public_schema_revokes_the_link_of_the_only_tenant(app, where, states):
    with tenant("acme"):
        (where.si() | where.si()).apply_async(task_id="report-7")

    app.control.revoke("report-7")
    drain()

    assert states("report-7", ["acme"]) == ["REVOKED"]


def test_state_of_the_sender_does_not_hide_the_result_of_a_tenant(app, where):
    app.backend.store_result(RANDOM, None, "SENT")

    where.apply_async(task_id=RANDOM, headers={"_schema_name": "acme"})
    drain()

    assert app.AsyncResult(RANDOM).result == "acme"


def test_retry_of_a_call_of_0_9_0_clears_its_failure(refuse, states):
    with release_0_9_0(), tenant("acme"):
        refuse.apply_async(task_id="report-7")
    drain()

    DeadLetter.objects.all().retry()

    assert states("report-7", ["acme"]) == ["PENDING"]


def test_state_of_a_deleted_call_of_0_9_0_is_not_that_of_a_new_one(where, states):
    with release_0_9_0(), tenant("acme"):
        where.apply_async(task_id="report-7")
    Message.objects.all().delete()
    drain()

    with tenant("globex"):
        where.apply_async(task_id="report-7")

    assert states("report-7") == ["REVOKED", "PENDING"]


@pytest.mark.django_db(transaction=True)
def test_coroutine_whose_tenant_cannot_be_read_sends_nothing(add, monkeypatch):
    monkeypatch.setattr("django_mqlite.celery.callers.DEADLOCKED_AFTER", 0.01)
    monkeypatch.setattr(type(connections["default"]), "tenant", None, raising=False)

    with tenant("acme"), pytest.raises(NotSupported, match="sync_to_async"):
        send_while_the_outer_thread_awaits_the_loop(add)

    assert not Message.objects.exists()
