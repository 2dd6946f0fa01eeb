"""The places from which projects send, the names of queues, and the size of messages."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.workers import IS_POSTGRESQL

from .deployment import get

PLACES = [
    "in_event_loop",
    "in_async_to_sync",
    "transaction.atomic(in_event_loop)",
    "transaction.atomic(in_async_to_sync)",
    "in_thread",
    "in_forked_child",
    "on_commit",
    "after_lost_connection",
]


@pytest.mark.parametrize("place", PLACES)
def test_task_is_sent_once(shared, place):
    shared.evaluate(f"{place}(tasks.note, {place!r})")
    shared.drain()

    assert len(shared.events(place)) == 1


@pytest.mark.parametrize(
    ("key", "code"),
    [
        ("bare", "note.delay(key)"),
        ("plugin", "import django_mqlite.celery.plugin; note.delay(key)"),
        ("at exit", "import atexit, django; django.setup(); atexit.register(note.delay, key)"),
    ],
    ids=["without setup", "with the plugin", "at exit"],
)
def test_script_sends_a_task(shared, key, code):
    output = shared.run(f'python -c "from proj.tasks import note; key = {key!r}; {code}"')
    shared.drain()

    assert len(shared.events(key)) == 1, output


def test_child_forked_inside_atomic_sends_except_on_sqlite(shared):
    shared.evaluate("transaction.atomic(in_forked_child)(tasks.note, 'forked')")
    shared.drain()

    expected = 1 if IS_POSTGRESQL else shared.differs("Threads and forks", redis=1, mqlite=0)
    assert len(shared.events("forked")) == expected


def test_concurrent_async_and_atomic_views_send_tasks(shared, web):
    urls = [url for n in range(30) for url in (f"{web}/double/{n}", f"{web}/send/concurrent")]

    with ThreadPoolExecutor(20) as pool:
        responses = list(pool.map(get, urls))
    shared.drain()

    assert {response.status_code for response in responses} == {200}
    assert [response.json()["value"] for response in responses[::2]] == list(range(0, 60, 2))
    assert len(shared.events("concurrent")) == 30


@pytest.mark.parametrize("runner", ["asyncio", "asgiref"])
def test_coroutine_of_a_task_updates_its_state_and_sends(shared, runner):
    task_id = shared.send("progress_in_coroutine", runner)

    assert shared.outcome(task_id) == ["SUCCESS", "PROGRESS"]
    assert len(shared.wait_for(task_id)) == 1


def test_queue_named_only_by_the_worker_is_served(shared):
    shared.send("note", "mail", queue="mail:high")

    assert [event["queue"] for event in shared.wait_for("mail")] == ["mail:high"]


def test_queue_is_created_on_first_use(site):
    queues = ["reports", "mail:low", "mail.low", "{tenant}/büro"]
    for queue in queues:
        site.send("note", "sent", queue=queue)

    site.start_worker(f"-c 1 -Q {','.join(queues)}")

    assert {event["queue"] for event in site.wait_for("sent", 4)} == set(queues)


def test_missing_queue_is_refused_if_creation_is_off(site):
    site.settings["CELERY_TASK_CREATE_MISSING_QUEUES"] = False

    assert not site.evaluate("is_refused(tasks.log.apply_async, queue='celery')")
    assert site.evaluate("is_refused(tasks.log.apply_async, queue='missing')")


def test_chord_collects_more_than_a_megabyte(shared):
    assert shared.outcome(shared.evaluate("large_chord()")) == ["SUCCESS", 1_100_000]


def test_cyrillic_text_fits_in_a_message_and_a_result(shared):
    task_id = shared.evaluate("tasks.repeat.delay('я' * 200_000, 1).id")

    state, text = shared.outcome(task_id)

    assert (state, len(text), set(text)) == ("SUCCESS", 200_000, {"я"})


@pytest.mark.parametrize("options", ["['x' * 2**23]", "priority='high'", "countdown=1e10"])
def test_large_or_odd_call_is_accepted(shared, options):
    assert not shared.evaluate(f"is_refused(tasks.fail.apply_async, {options}, queue='unserved')")


def test_very_long_task_id_is_refused(shared):
    options = "task_id='x' * 2000"
    refused = shared.evaluate(f"is_refused(tasks.fail.apply_async, {options}, queue='unserved')")

    assert refused == shared.differs("Sending", redis=False, mqlite=True)


def test_pickled_message_is_refused(shared):
    options = "['x'], serializer='pickle'"
    refused = shared.evaluate(f"is_refused(tasks.fail.apply_async, {options}, queue='unserved')")

    assert refused == shared.differs("Serializers", redis=False, mqlite=True)
