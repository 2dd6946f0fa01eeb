"""Tasks, canvases and results in formats other than JSON."""

import json
import zlib
from base64 import b64decode
from io import BytesIO

import pytest
from celery import chain, chord, group
from celery.exceptions import ChordError
from kombu import serialization

from django_mqlite.celery import envelope
from django_mqlite.celery.runs import records
from django_mqlite.models import Message
from django_mqlite.testing import assert_enqueued, drain

from . import signed
from .signed import Scan

pytestmark = pytest.mark.usefixtures("clock")

SCAN = Scan()

CANVASES = {
    "task": (lambda t: t.s(SCAN), SCAN),
    "compressed": (lambda t: t.s(SCAN).set(compression="zlib"), SCAN),
    "chain": (lambda t: t.s(1) | t.si(SCAN) | t.s(), SCAN),
    "group": (lambda t: group(t.s(SCAN), t.s({1})), [SCAN, {1}]),
    "chord": (lambda t: chord([t.s(SCAN), t.s(1) | t.s()], t.s()), [SCAN, 1]),
    "later chord": (lambda t: t.s(SCAN) | chord([t.s(), t.s()], t.s()) | t.s(), [SCAN, SCAN]),
    "nested": (lambda t: chord([chord([t.s(SCAN)], t.s()), t.s(2)], t.s()), [[SCAN], 2]),
    "generator": (lambda t: chord((t.s(SCAN) for _ in range(2)), t.s()), [SCAN, SCAN]),
    "map": (lambda t: t.s(1) | t.map([SCAN]), [SCAN]),
}


@pytest.mark.parametrize(("canvas", "expected"), CANVASES.values(), ids=CANVASES)
@pytest.mark.rule("28.13")
def test_objects_pass_through_a_canvas(canvas, expected, echo):
    result = canvas(echo).delay()

    drain()

    assert result.get() == expected


def test_retry_keeps_its_objects(task):
    @task(bind=True)
    def flaky(self, scan):
        if not self.request.retries:
            raise self.retry(countdown=0)
        return scan

    result = flaky.delay(SCAN)
    drain()

    assert result.get() == SCAN


def test_value_may_contain_itself(echo):
    cycle = []
    cycle.append(cycle)

    result = echo.delay(cycle)
    drain()

    assert (returned := result.get())[0] is returned


@pytest.mark.parametrize("kind", ["application/x-zip", "application/json+zip"])
def test_serializer_needs_no_particular_content_type(kind, app, task, request):
    serialization.register(
        "zip",
        lambda value: zlib.compress(json.dumps(value).encode()),
        lambda data: json.loads(zlib.decompress(data)),
        kind,
        "binary",
    )
    request.addfinalizer(lambda: serialization.unregister("zip"))
    app.conf.accept_content = ["zip", "signed"]
    double = task(lambda value: value * 2, serializer="zip")

    result = chord([double.s(1), double.s(2)], double.s())()
    drain()

    assert result.get() == [2, 4, 2, 4]


def test_group_result_can_be_saved(app, echo):
    saved = group(echo.s(SCAN), echo.s(1)).delay().save()
    drain()

    assert app.GroupResult.restore(saved.id).get() == [SCAN, 1]


with_json_results = pytest.mark.parametrize(
    "app_settings", [{"task_serializer": "pickle", "accept_content": ["json", "pickle"]}]
)


@with_json_results
def test_extended_json_result_has_the_repr_of_objects(app, task):
    app.conf.result_extended = True
    count = task(lambda scan: len(scan.pages), track_started=True)

    result = count.delay(SCAN)
    drain()

    assert (result.get(), result.args) == (2, repr((SCAN,)))


@with_json_results
def test_errback_of_nested_chords_gets_its_object_once(task, echo, fail):
    calls = []
    errback = task(lambda request, error, traceback, scan: calls.append(scan))
    inner = chord([fail.s(), echo.s(1)], echo.s().on_error(errback.s(SCAN)))

    result = chord([inner, echo.s(2)], echo.s().on_error(errback.s(SCAN)))()
    drain()

    assert (type(result.result), calls) == (ChordError, [SCAN])


def test_errback_of_nested_chords_runs_once_with_an_object_without_equality(task, echo, fail):
    calls = []
    errback = task(lambda request, error, traceback, file: calls.append(file.read()))
    inner, outer = (echo.s().on_error(errback.s(BytesIO(b"upload"))) for _ in range(2))

    chord([chord([fail.s(), echo.s(1)], inner), echo.s(2)], outer)()
    drain()

    assert calls == [b"upload"]


def test_completed_links_do_not_keep_a_long_chain(echo):
    result = chain(*(echo.si(n) for n in range(40))).delay()

    drain()

    assert result.get() == 39
    assert max(len(m.body) for m in Message.objects.all()) <= envelope.MAX_KEPT_WHOLE


def test_outline_of_successive_chords_grows_like_their_pickle(echo):
    chords = (chord([echo.si(n) for n in range(6)], echo.s()) for _ in range(4))

    chain(echo.s(1), *chords).delay()

    stored = Message.objects.get()
    assert len(stored.body) < 4 * len(stored.data["opaque"]["data"])


def test_later_tasks_are_found_without_decoding(echo, decoded):
    result = (echo.s(1) | chord([echo.s(), echo.s()], echo.s())).delay()

    ids = [result.id, result.parent.results[0].id, "other"]

    assert (list(map(records().has_predecessor, ids)), decoded) == ([True, True, False], [])


def test_remote_control_decodes_nothing(app, echo, decoded, monkeypatch):
    node = {"queues": [{"name": "celery"}], "workers": []}
    monkeypatch.setattr(
        "django_mqlite.celery.monitoring.commands.live_nodes", lambda: {"a": [node]}
    )
    monkeypatch.setattr("django_mqlite.celery.monitoring.commands.queues_of", lambda _: {"celery"})
    result = echo.delay(SCAN)

    (waiting,) = app.control.inspect().reserved()["a"]
    result.revoke()

    assert (waiting["args"], drain(), decoded) == (repr((SCAN,)), [], [])
    assert result.state == "REVOKED"


def test_list_item_has_the_serializers_output(app, echo):
    echo.delay(SCAN)

    with app.connection() as connection:
        item = json.loads(connection.channel().client.lindex("celery", -1))

    assert item["content-type"] == signed.CONTENT_TYPE
    assert signed.loads(b64decode(item["body"]))[0] == (SCAN,)


def test_assert_enqueued_compares_objects(echo):
    echo.delay(SCAN)

    assert_enqueued("celery", task=echo, args=[SCAN], count=1)
    assert_enqueued("celery", task=echo, args=[Scan(pages=())], count=0)
    with pytest.raises(AssertionError, match=r"echo\(Scan\("):
        assert_enqueued(echo, queue="celery", count=0)
