"""27.13 One key can have its own limits. 27.9 A message can have a group and a limit key."""

import pytest
from django.core.exceptions import ImproperlyConfigured

from django_mqlite import Draft, QueueNotFound, enqueue_many
from django_mqlite.models import Message, Queue
from tests.support.operations import activate, claim_ids

pytestmark = [pytest.mark.django_db, pytest.mark.rule("27.13"), pytest.mark.usefixtures("clock")]

configure_key = Queue.objects.configure_key


def keys_claimed():
    return "".join(sorted(m.limit_key for m in Message.objects.claim("jobs", limit=99)))


def backlog():
    enqueue_many("jobs", [Draft(None, limit_key=key) for key in "ab" * 6])


@pytest.mark.parametrize(
    ("option", "values"), [("max_in_flight", (2, 4, 1)), ("rate", ("2/h", "4/h", "1/h"))]
)
def test_own_limit_applies_to_waiting_messages_at_once(make_queue, option, values):
    default, higher, lower = values
    make_queue("jobs", **{f"{option}_per_key": default})
    backlog()
    configure_key("jobs", "b", **{option: lower})
    assert keys_claimed() == "aab"

    configure_key("jobs", "a", **{option: higher})
    assert keys_claimed() == "aa"

    configure_key("jobs", "b", **{option: None})
    assert keys_claimed() == "b"


def test_first_own_limit_counts_the_running_messages(queue):
    backlog()
    running = Message.objects.claim("jobs", limit=3)

    configure_key("jobs", "a", max_in_flight=2)

    assert keys_claimed() == "bbbbb"
    running[0].complete()
    assert keys_claimed() == "a"
    configure_key("jobs", "a", max_in_flight=None)
    assert not Queue.objects.limits("jobs").is_set
    assert keys_claimed() == "aaa"


@pytest.mark.parametrize("options", [{"max_in_flight": 3}, {"rate": "3/h"}], ids=str)
def test_own_limit_never_lifts_that_of_the_queue(make_queue, options):
    make_queue("jobs", **options)
    configure_key("jobs", "a", max_in_flight=99, rate="99/s")
    backlog()

    assert len(keys_claimed()) == 3


@pytest.mark.parametrize("is_own", [False, True])
def test_longer_period_counts_the_known_starts(make_queue, clock, is_own):
    make_queue("jobs", rate_per_key="2/min")
    enqueue_many("jobs", range(9), limit_key="a")
    claim_ids("jobs")

    if is_own:
        configure_key("jobs", "a", rate="3/h")
    else:
        Queue.objects.configure("jobs", rate_per_key="3/h")
    clock.advance(600)
    activate()

    assert keys_claimed() == "a"


def test_omitted_limits_stay_and_survive_a_sync(settings):
    settings.MQLITE = {"QUEUES": {"jobs": {"max_in_flight_per_key": 1, "rate_per_key": "9/s"}}}
    Queue.objects.sync()
    configure_key("jobs", "a", max_in_flight=3)
    state = configure_key("jobs", "a", cost_rate=["10/s", "50/min"])
    settings.MQLITE = {"QUEUES": {"jobs": {"rate_per_key": "9/s"}}}

    assert Queue.objects.sync() == ["jobs"]

    assert (
        Queue.objects.configured_keys("jobs") == [state] == [Queue.objects.key_state("jobs", "a")]
    )
    assert (state.limits.max_in_flight, str(state.limits.rates)) == (3, "9/s")
    assert (str(state.own.rates), str(state.own.cost_rates)) == ("", "10/s, 50/min")


def test_configured_keys_are_listed_in_pages(queue):
    for key in "cab":
        configure_key("jobs", key, max_in_flight=1)

    pages = [Queue.objects.configured_keys("jobs", after=key, limit=2) for key in ("", "b")]

    assert [[state.key for state in page] for page in pages] == [["a", "b"], ["c"]]


@pytest.mark.parametrize(
    "options", [{"max_in_flight": 0}, {"rate": "often"}, {"rate": []}, {"fair": True}], ids=str
)
def test_invalid_limit_changes_nothing(queue, options):
    with pytest.raises(ImproperlyConfigured):
        configure_key("jobs", "a", cost_rate="5/s", **options)

    assert Queue.objects.configured_keys("jobs") == []


def test_missing_queue_is_an_error():
    with pytest.raises(QueueNotFound):
        configure_key("jobs", "a", max_in_flight=1)


@pytest.mark.rule("27.9")
@pytest.mark.parametrize("mode", ["standard", "group_fifo"])
def test_groups_of_a_key_keep_their_order_and_share_its_slots(make_queue, mode):
    make_queue("jobs", max_in_flight_per_key=2, ordering_mode=mode)
    drafts = [Draft(f"{group}{n}", group_id=group) for n in range(3) for group in "xyz"]
    enqueue_many("jobs", drafts, limit_key="a")
    order = []

    while running := Message.objects.claim("jobs", limit=9):
        assert len({message.group_id for message in running}) == len(running) <= 2
        order += [message.data for message in running]
        Message.objects.complete_many(running)

    for group in "xyz":
        assert [data for data in order if group in data] == [f"{group}{n}" for n in range(3)]
