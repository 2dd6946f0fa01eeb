"""Workers are killed at random instants: every run ends, with each of its effects exactly once."""

import random
import time
from collections import Counter
from contextlib import suppress

import pytest
from django.core.management import call_command
from django.db import connections
from django.test import override_settings

from django_mqlite.models import Message
from django_mqlite.workflows.models import Step
from tests.crash.workflows import EFFECTS, order, value_of
from tests.support import workers
from tests.support.subsets import short_and_long
from tests.support.waiting import HOUR, wait_until
from tests.support.worker_app.models import Effect

pytestmark = pytest.mark.new_interpreter

MESSAGES_PER_RUN = 10

# Records each time that a batch stops waiting for its members.
IS_WOKEN = "OLD.state = 'deferred' AND NEW.state <> 'deferred' AND NEW.subject LIKE '%.report'"
RECORD = """INSERT INTO worker_app_effect (message, queue, delivery_count, worker)
            VALUES (NEW.id, 'due', 0, '')"""
OBSERVER = {
    "sqlite": f"""
        CREATE TRIGGER due AFTER UPDATE ON mqlite_messages WHEN {IS_WOKEN} BEGIN {RECORD}; END
    """,
    "postgresql": f"""
        CREATE FUNCTION due() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN {RECORD}; RETURN NULL; END $$;
        CREATE TRIGGER due AFTER UPDATE ON mqlite_messages FOR EACH ROW WHEN ({IS_WOKEN})
            EXECUTE FUNCTION due()
    """,
}


@pytest.fixture
def shop(database, monkeypatch):
    """A database with the app. No lease expires: the workers release those of the killed ones."""
    monkeypatch.setattr(workers, "SETTINGS", "tests.workflows.worker_settings")
    call_command("migrate", "mqlite_workflows", database=workers.ALIAS, verbosity=0)
    database.queue("default", lock_duration=HOUR, backoff_base=0, max_attempts=1_000)
    database.rows(OBSERVER[connections[workers.ALIAS].vendor])
    with override_settings(DATABASE_ROUTERS=[workers.WorkerRouter()]):
        yield database


def start_worker(shop):
    return shop.start("--threads=3", "--queues=default")


def has_held_a_lease(shop, killed) -> bool:
    """Return whether the worker was killed during a delivery, which may be released by now."""
    name = f"'%:{killed.pid}:%'"
    return shop.scalar(f"""
        SELECT count(*) > 0 FROM mqlite_messages
         WHERE state = 'locked' AND locked_by LIKE {name} OR CAST(errors AS TEXT) LIKE {name}
    """)


def deadlocks(shop) -> int:
    """Count the deadlocks, including those after which an operation has retried."""
    if not workers.IS_POSTGRESQL:
        return 0
    of_database = "WHERE datname = current_database()"
    sessions = f"SELECT count(*) FROM pg_stat_activity {of_database}"
    wait_until(lambda: shop.scalar(sessions) == 1, "the sessions to report their statistics")
    return shop.scalar(f"SELECT deadlocks FROM pg_stat_database {of_database}")


@pytest.mark.rule("10.5")
@pytest.mark.parametrize("count", short_and_long(20, 1_000))
def test_killed_workers_leave_no_run_stuck_and_repeat_no_effect(shop, count):
    chance = random.Random(count)
    alive = [start_worker(shop) for _ in range(2)]
    runs, hits, runs_per_kill = [], [], min(count // 2, 40)

    # Most kills hit a delivery. On a machine where they do not, more runs and kills follow.
    while len(runs) < count or sum(hits) < count / runs_per_kill / 2:
        assert len(runs) < count * 10, "the kills hit no deliveries"
        victim = alive.pop(0).wait_ready()
        effects = len(runs) * len(EFFECTS) + chance.randrange(runs_per_kill * 5)
        with shop.transaction():
            runs += [order.enqueue(len(runs) + offset) for offset in range(runs_per_kill)]
        wait_until(lambda: Effect.objects.exclude(queue="due").count() > effects, "some effects")  # noqa: B023 - called here
        time.sleep(chance.random() * 0.02)  # the instant is the random part, not a wait
        victim.kill()
        hits.append(has_held_a_lease(shop, victim))
        alive.append(start_worker(shop))
    with suppress(AssertionError):  # the next assertion shows what is left
        shop.wait_empty()
    left = Message.objects.exclude(state="completed")
    assert list(left.values_list("pk", "subject", "state", "locked_by")) == []
    wait_until(lambda: not Step.objects.filter(unseen=True).exists(), "the last sweep")
    for worker in alive:
        worker.wait_ready().stop()

    messages = Message.objects.all()
    assert Counter(message.state for message in messages) == {
        "completed": len(runs) * MESSAGES_PER_RUN
    }
    values = {message.message_id: message.result for message in messages}
    assert [values[run.id] for run in runs] == list(map(value_of, range(len(runs))))
    expected = [(number, name) for number in range(len(runs)) for name in EFFECTS]
    expected += [(message.pk, "due") for message in messages if message.subject.endswith(".report")]
    assert Counter(Effect.objects.values_list("message", "queue")) == Counter(expected)
    steps = Step.objects.exclude(kind="interruption")
    assert set(steps.values_list("state", flat=True)) == {"done"}
    assert [worker.output for worker in shop.workers if "Traceback" in worker.output] == []
    errors = {error["class"] for message in messages for error in message.errors or ()}
    assert errors == {"django_mqlite.exceptions.WorkerDied"}
    assert deadlocks(shop) == 0
    assert shop.is_sound()
