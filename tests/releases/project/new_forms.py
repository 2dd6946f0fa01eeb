"""Work whose stored form is new since the previous release. The code of both releases runs this.

To add a form, add a row to FORMS.
"""

import json
import sys
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

from django.apps import apps
from django.core.management import call_command
from django.db import transaction
from django.test import override_settings

from django_mqlite import signals, task
from django_mqlite.celery.models import Record
from django_mqlite.celery.runs import transaction as celery_transaction
from django_mqlite.models import Message, MetaEntry
from django_mqlite.testing import FakeClock, drain
from django_mqlite.workflows import Call, workflow

QUEUES = WAITING, STARTED = "waiting", "started"


def record(*values):
    sys.stdout.write(f"ran {json.dumps(values)}\n")


@task(queue_name=WAITING, unique=True)
def charge(order, amount=500, *, currency="EUR"):
    record(order, amount, currency)


@task(queue_name=WAITING, unique=True)
@transaction.atomic
def refund(order, amount=500):
    record(order, amount)


@task(queue_name=WAITING, backend="typed", unique=True)
def quote(name, prices):
    record(name, prices[7])


def read_prices(source):
    record(source)
    return frozendict({7: frozendict(net=5)})


@task(queue_name=STARTED)
def fetch_prices():
    return read_prices("child")


@workflow(queue_name=STARTED, unique=True)
def compare(flow):
    own = flow.step("read", read_prices, "step")
    fetched = flow.call("fetch", Call(fetch_prices))
    flow.sleep("pause", 3_600)
    record("compared", own[7], fetched[7])


@task(queue_name=WAITING, unique="{article}", debounce=600, debounce_max=1_200)
def reindex(article):
    record(article)


def discard_and_retry(calls):
    assert (calls.postpone("7d"), calls.discard(), calls.retry(discarded=True)) == (1, 1, 1)


class Form(NamedTuple):
    enqueue: Callable[[], object]
    """Enqueue a unique call. Both releases do this, and the second call must be a duplicate."""
    records: list[list]
    """The values of each record() that the call makes, in either release."""
    advance: Callable[[], object] = lambda: None
    """Bring the call into the new form. Only the release that has stored it does this."""
    is_postponed: bool = False
    """True if the call is then due in an hour or later."""


FORMS = [
    Form(lambda: charge.enqueue("omitted"), [["omitted", 500, "EUR"]]),
    Form(lambda: charge.enqueue("passed", 500, currency="EUR"), [["passed", 500, "EUR"]]),
    Form(lambda: charge.enqueue("partly", currency="EUR"), [["partly", 500, "EUR"]]),
    Form(lambda: charge.enqueue("changed", amount=7), [["changed", 7, "EUR"]]),
    Form(lambda: refund.enqueue(order="wrapped", amount=500), [["wrapped", 500]]),
    Form(lambda: quote.enqueue("frozen", frozendict({7: frozendict()})), [["frozen", {}]]),
    Form(
        compare.enqueue,
        [["step"], ["child"], ["compared", {"net": 5}, {"net": 5}]],
        advance=lambda: drain(STARTED),
    ),
    Form(
        lambda: reindex.enqueue("postponed"),
        [["postponed"]],
        advance=lambda: reindex.calls.postpone("1h"),
        is_postponed=True,
    ),
    Form(
        lambda: charge.enqueue("retried"),
        [["retried", 500, "EUR"]],
        advance=lambda: discard_and_retry(charge.calls.with_arguments(order="retried")),
        is_postponed=True,
    ),
]


@override_settings(
    ADMINS=["admin@example.com"],
    MAILERS={"default": {"BACKEND": "django.core.mail.backends.dummy.EmailBackend"}},
)
def leave_waiting():
    """Store each form, the record of a mail about a broken receiver, and a tick of beat."""
    signals.messages_redriven.connect(lambda **facts: 1 / 0, weak=False)
    for form in FORMS:
        form.enqueue()
        form.advance()
    with celery_transaction() as records:
        records.put("beat", "nightly", str(records.now), 5_000)
    assert MetaEntry.objects.filter(key="error-mails").exists()


def migrate_to(code):
    """Undo the migrations that the package in the directory `code` lacks."""
    for app in apps.get_app_configs():
        if app.name.startswith("django_mqlite"):
            last = max(Path(code, *app.name.split("."), "migrations").glob("[0-9]*.py"))
            call_command("migrate", app.label, last.stem, verbosity=0)


def assert_postponed():
    later = Message.objects.filter(visible_at__gt=datetime.now(UTC) + timedelta(minutes=30))
    count = later.filter(queue=WAITING, state="scheduled").count()
    assert count == sum(form.is_postponed for form in FORMS), count


def repeat_and_finish():
    for form in FORMS:
        form.enqueue()
    with FakeClock(at=datetime.now(UTC) + timedelta(days=30)):
        drain(*QUEUES)
    states = set(Message.objects.filter(queue__in=QUEUES).values_list("state", flat=True))
    assert states == {"completed"}, states
    assert not Record.objects.filter(kind="beat").exists()
