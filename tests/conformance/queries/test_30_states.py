"""30.1 A query set selects by the names of states that people see."""

import pytest
from django.core.exceptions import FieldError
from django.db.models import Count, Exists, F, OuterRef, Q, Subquery
from django.tasks import TaskResultStatus

from django_mqlite import enqueue
from django_mqlite.message import CELERY_RETRY
from django_mqlite.models import DeadLetter, Message
from django_mqlite.queue.support.states import stored_states
from tests.support.operations import dead_letter, deferred, enqueue_and_claim, overwrite
from tests.workflows.shown import order, started

pytestmark = [pytest.mark.django_db, pytest.mark.rule("30.1")]

SELECTED = {
    "ready": {"first", "behind"},
    "active": {"first", "behind"},
    "blocked": {"behind"},
    "running": {"running"},
    "locked": {"running"},
    "retrying": {"retry", "celery_retry"},
    "scheduled": {"retry", "celery_retry", "later", "run"},
    "not_due": {"later"},
    "waiting": {"deferred", "run"},
    "deferred": {"deferred"},
    "completed": {"done"},
    "successful": {"done"},
    "failed": {"failed"},
    "Dead-Lettered": {"failed"},
    "dead": {"failed"},
}


@pytest.fixture
def messages(clock, make_queue):
    make_queue("jobs", retain_completed=60)
    make_queue("default")
    made = {"run": started(order.enqueue())}
    made |= {name: enqueue_and_claim("jobs") for name in ("running", "retry", "done")}
    made["retry"].abandon(delay=60)
    made["done"].complete()
    made |= {"failed": dead_letter("jobs"), "deferred": deferred("jobs")}
    made |= {name: enqueue("jobs", None, delay=60) for name in ("later", "celery_retry")}
    overwrite(Message.objects.filter(pk=made["celery_retry"].pk), reply_to=CELERY_RETRY)
    return made | {name: enqueue("jobs", None, group_id="g") for name in ("first", "behind")}


def test_filter_and_exclude_split_the_messages_by_each_name(messages, names):
    for state, selected in SELECTED.items():
        assert names(Message.objects.filter(state=state)) == selected, state
        assert names(Message.objects.exclude(state=state)) == {*messages} - selected, state
        assert names(Message.objects.filter(state__iexact=state.upper())) == selected, state


def test_find_selects_the_same_messages(messages):
    for state, selected in SELECTED.items():
        assert {*Message.objects.find(state=state).ids} == {messages[n].pk for n in selected}, state


def test_stored_states_are_those_of_the_selected_messages(messages):
    for state in SELECTED:
        stored = Message.objects.filter(state=state).values_list("state", flat=True)
        assert {*stored_states(state)} == {*stored}, state


@pytest.mark.parametrize("states", [[], ["failed", "ready"], ["retrying", "waiting", "running"]])
def test_in_selects_the_messages_of_any_name(messages, names, states):
    selected = {name for state in states for name in SELECTED[state]}

    assert names(Message.objects.filter(state__in=iter(states))) == selected
    assert names(Message.objects.exclude(state__in=states)) == {*messages} - selected


def test_status_of_a_result_keeps_its_meaning(messages, names):
    selected = {status: names(Message.objects.filter(state=status)) for status in TaskResultStatus}

    assert selected == {
        "READY": {*messages} - {"running", "failed", "done"},
        "RUNNING": {"running"},
        "FAILED": {"failed"},
        "SUCCESSFUL": {"done"},
    }


def test_aggregates_count_by_name(messages):
    expected = {"retrying": 2, "waiting": 2, "dead": 1}
    counts = {state: Count("pk", filter=Q(state=state)) for state in expected}

    assert Message.objects.aggregate(**counts) == expected
    assert Message.objects.order_by("pk")[:50].aggregate(**counts) == expected


def test_dead_letters_take_the_names(messages, names):
    assert names(DeadLetter.objects.filter(state="failed")) == {"failed"}
    assert names(DeadLetter.objects.exclude(state="retrying")) == {"failed"}


def test_names_work_through_a_foreign_key_and_in_a_subquery(messages, names, orders):
    for state, selected in SELECTED.items():
        joined, others = orders.filter(message__state=state), {*messages, "none"} - selected
        call = Message.objects.filter(pk=OuterRef("pk"), state=state)

        assert names(joined) == selected, state
        assert names(orders.exclude(message__state=state)) == others, state
        assert names(orders.filter(pk__in=joined)) == selected, state
        assert names(Message.objects.filter(Exists(call))) == selected, state


def test_annotation_takes_only_the_names_of_whole_states(names, orders):
    call = Message.objects.filter(pk=OuterRef("message"))
    annotated = orders.annotate(state=Subquery(call.values("state")))

    assert names(annotated.filter(state="failed")) == {"failed"}
    with pytest.raises(FieldError, match="depends on other columns"):
        annotated.filter(state="retrying")


def test_state_compares_with_expressions_and_none(messages, names, orders):
    assert names(Message.objects.filter(state=F("state"))) == {*messages}
    assert names(orders.filter(message__state=None)) == {"none"}


@pytest.mark.parametrize(
    "lookup", [{"state": "faild"}, {"state": ""}, {"state": 1}, {"state__in": ["failed", "done"]}]
)
def test_unknown_name_raises_with_the_list_of_names(lookup):
    with pytest.raises(ValueError, match="state must be one of ready, running, retrying"):
        Message.objects.exclude(**lookup)


@pytest.mark.parametrize("lookup", ["contains", "istartswith", "regex", "gt"])
def test_lookup_of_the_stored_text_is_refused(lookup):
    with pytest.raises(FieldError, match=f"Unsupported lookup '{lookup}' for StateField"):
        Message.objects.exclude(**{f"state__{lookup}": "fail"})
