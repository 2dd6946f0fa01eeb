"""Django's `loaddata` restores the messages that `dumpdata` wrote."""

import json
from dataclasses import asdict

import pytest
from django.core import serializers
from django.core.management import call_command
from django.db import transaction

from django_mqlite import enqueue, enqueue_many
from django_mqlite.models import Dedup, Message, Queue
from django_mqlite.monitoring.statistics.task_counts import EndedAttempt, TaskCounts, to_json
from django_mqlite.schedules.records import ScheduleRecord
from tests.support.operations import claim_ids, enqueue_and_claim

pytestmark = pytest.mark.django_db(transaction=True)


def test_loaddata_restores_dumped_messages(queue, tmp_path):
    enqueue_and_claim("jobs", b"\xff").reject("Broken", error=KeyError("price"))
    head, _ = (enqueue("jobs", number, group_id="g", properties={"a": "b"}) for number in (1, 2))
    rows = list(Message.objects.order_by("pk").values())
    path = str(tmp_path / "queue.json")
    call_command("dumpdata", "django_mqlite", output=path)
    call_command("flush", interactive=False, verbosity=0)

    call_command("loaddata", path, verbosity=0)

    assert list(Message.objects.order_by("pk").values()) == rows
    assert claim_ids("jobs") == [head.pk]
    assert enqueue("jobs", None).pk == rows[-1]["id"] + 1


def test_loaddata_frees_no_id_even_before_its_commit(queue, tmp_path):
    enqueue_and_claim("jobs").reject("Broken")
    path = str(tmp_path / "messages.json")
    call_command("dumpdata", "django_mqlite.Message", output=path)
    deleted = enqueue_and_claim("jobs")
    deleted.complete()

    with transaction.atomic():
        call_command("loaddata", path, verbosity=0)

        assert enqueue("jobs", None).pk == deleted.pk + 1


def test_ids_continue_after_a_loaded_id_that_was_never_used(queue, tmp_path):
    message = enqueue("jobs", None)
    path = tmp_path / "messages.json"
    call_command("dumpdata", "django_mqlite.Message", output=str(path))
    (row,) = json.loads(path.read_text())
    path.write_text(json.dumps([{**row, "pk": message.pk + 10}]))

    call_command("loaddata", str(path), verbosity=0)

    assert enqueue("jobs", None).pk == message.pk + 11


@pytest.mark.parametrize("kind", ["schedule", "schedule-copy", "runtime-schedule", "task"])
def test_ids_continue_after_one_that_a_loaded_entry_names(queue, tmp_path, kind):
    named = enqueue("jobs", None).pk + 10
    record = asdict(ScheduleRecord(definition="every 60 s", position=0, last_id=named))
    values = {
        "runtime-schedule": json.dumps({"options": {}, "record": record, "due": 0}),
        "task": to_json(TaskCounts(last_runs=[EndedAttempt(0, named, "completed", 0, 0)])),
    }
    fields = {"value": values.get(kind, json.dumps(record)), "updated_at": "2026-01-01T00:00:00Z"}
    entry = {"model": "django_mqlite.metaentry", "pk": f"{kind}:a", "fields": fields}
    (path := tmp_path / "entries.json").write_text(json.dumps([entry]))

    call_command("loaddata", str(path), verbosity=0)

    assert enqueue("jobs", None).pk == named + 1


def test_loaded_messages_of_a_key_are_delivered_within_its_limit(make_queue, tmp_path):
    make_queue("keys", max_in_flight_per_key=1)
    _, second, _ = enqueue_many("keys", range(3), limit_key="a")
    Message.objects.claim("keys")[0].complete()  # the fixture lacks the dirty key
    path = str(tmp_path / "queue.json")
    call_command("dumpdata", "django_mqlite.Queue", "django_mqlite.Message", output=path)
    call_command("flush", interactive=False, verbosity=0)
    assert not Dedup.objects.exists()

    call_command("loaddata", path, verbosity=0)

    assert claim_ids("keys") == [second.pk]


def test_loaddata_restores_the_limits_and_pauses_of_keys(queue, clock, tmp_path):
    state = Queue.objects.configure_key("jobs", "a", rate="1/h")
    queue.pause(key="b", reason="unpaid")
    path = str(tmp_path / "queue.json")
    call_command("dumpdata", "django_mqlite.Queue", "django_mqlite.Dedup", output=path)
    call_command("flush", interactive=False, verbosity=0)

    call_command("loaddata", path, verbosity=0)

    sent = [enqueue("jobs", None, limit_key=key) for key in "aab"]
    assert Queue.objects.configured_keys("jobs") == [state]
    assert claim_ids("jobs") == [sent[0].pk]


def test_pause_of_a_queue_ends_without_its_rows(queue, clock):
    message = enqueue("jobs", None)
    queue.pause(until=60)
    Dedup.objects.all().delete()
    queue.pause(key="a")
    assert (claim_ids("jobs"), queue.pauses()[0].until) == ([], clock.ms + 60_000)

    clock.advance(60)

    assert claim_ids("jobs") == [message.pk]


def test_deserialized_message_is_saved_outside_a_transaction(queue):
    message = enqueue("jobs", 1)
    dump = serializers.serialize("json", Message.objects.all())
    Message.objects.claim("jobs")[0].complete()

    next(serializers.deserialize("json", dump)).save()

    assert claim_ids("jobs") == [message.pk]
