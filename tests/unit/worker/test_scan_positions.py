"""The positions and modes with which a worker on PostgreSQL claims. They need no database."""

from types import SimpleNamespace

import pytest

from django_mqlite.limits import QueueLimits
from django_mqlite.queue.delivery import scan_positions
from django_mqlite.queue.delivery.scan_positions import BEGINNING, ClaimModes, ScanPositions
from django_mqlite.store.round_trip import RoundTripResult, ScanRange

WHOLE = ScanRange("jobs")


@pytest.fixture(autouse=True)
def time(monkeypatch):
    time = SimpleNamespace(now=0.0, monotonic=lambda: time.now)
    monkeypatch.setattr(scan_positions, "time", time)
    return time


@pytest.fixture
def positions():
    return ScanPositions()


def claimed(ids, *, read=5_000, emptied=(), newest=None, first_large=None):
    """Return the result of a claim that has taken these ids, by priority."""
    rows = [SimpleNamespace(queue="jobs", priority=key, id=id) for key, id in ids.items()]
    return RoundTripResult(rows, 0, read, emptied, newest, first_large)


def first_ids(positions, *priorities):
    """Return the position of every range that contains one of the priorities."""
    return [
        scan.first_id
        for priority in priorities
        for scan in positions.ranges(["jobs"])
        if scan.lowest_priority <= priority <= scan.highest_priority
    ]


@pytest.mark.parametrize("facts", [{"read": 4_999}, {"first_large": 0}], ids=str)
def test_cheap_or_partly_undone_claim_sets_no_position(positions, facts):
    positions.advance(claimed({0: 900}, **facts))

    assert positions.ranges(["jobs"]) == [WHOLE]
    assert not positions.covers("jobs")
    assert not positions.is_at_beginning("jobs")


def test_ranges_cover_each_priority_once_and_in_order(positions):
    positions.advance(claimed({5: 500, 4: 400, 6: 600, 2: 200}))

    assert [scan[1:] for scan in positions.ranges(["jobs"])] == [
        (WHOLE.highest_priority, 7, BEGINNING),
        (6, 6, 500),
        (5, 5, 400),
        (4, 4, 300),
        (3, 3, BEGINNING),
        (2, 2, 100),
        (1, WHOLE.lowest_priority, BEGINNING),
    ]
    assert positions.is_at_beginning("jobs")


@pytest.mark.parametrize(("id", "position"), [(950, 850), (850, 800)])
def test_position_only_moves_forward(positions, id, position):
    positions.advance(claimed({0: 900}))

    positions.advance(claimed({0: id}, read=1))

    assert first_ids(positions, 0) == [position]


def test_seventeenth_priority_gets_no_position(positions):
    positions.advance(claimed(dict.fromkeys([*range(0, 32, 2), 31], 900)))

    assert first_ids(positions, 30, 31) == [800, BEGINNING]


@pytest.mark.parametrize(
    ("read", "newest", "position"),
    [(1_001, 2_000, 1_900), (1_001, None, 800), (1_000, 2_000, -100)],
)
def test_empty_range_moves_to_the_newest_id_if_it_is_costly(positions, read, newest, position):
    positions.advance(claimed({0: 900}))

    positions.advance(claimed({}, read=read, emptied=[WHOLE], newest=newest))

    assert first_ids(positions, 1, -1) == [position, position]
    assert not positions.is_at_beginning("jobs")


def test_empty_queue_gets_a_range_for_the_default_priority(positions):
    for _ in range(2):
        positions.advance(claimed({}, emptied=[WHOLE]))
        assert ScanRange("jobs", 0, 0, -100) in positions.ranges(["jobs"])
        positions.start_again()
        positions.start_again()


@pytest.mark.parametrize(("read", "seconds"), [(5_000, 0.025), (200_000, 1), (10**9, 60)])
def test_costlier_scan_from_the_beginning_is_rarer(positions, time, read, seconds):
    positions.advance(claimed({0: 800}, read=read))
    time.now = seconds - 0.001
    positions.advance(claimed({0: 900}, read=1))
    assert first_ids(positions, 0) == [800]

    time.now = seconds

    assert first_ids(positions, 0) == [BEGINNING]
    assert positions.covers("jobs")


def test_positions_end_once_a_whole_scan_is_cheap(positions, time):
    positions.advance(claimed({0: 800}))
    positions.start_again()
    positions.advance(claimed({0: 900}, read=4_999))

    time.now = 1

    assert positions.ranges(["jobs"]) == [WHOLE]


def test_declined_queue_is_read_without_its_positions(positions):
    positions.advance(claimed({0: 900}))

    positions.modes.record_declined(["jobs"])

    assert positions.ranges(["jobs"]) == [WHOLE]


def mode_of(modes):
    facts = modes.is_direct("q"), modes.allow_round_trip(["q"]), bool(modes.watched(["q"]))
    return {(1, 1, 0): "direct", (0, 0, 0): "declined", (0, 1, 1): "watched"}[facts]


EVENTS = {
    "declined": lambda modes: modes.record_declined(["q"]),
    "empty": lambda modes: modes.record_query({}, now=0),
    "empty at 0.9 s": lambda modes: modes.record_query({}, now=0.9),
    "empty at 1 s": lambda modes: modes.record_query({}, now=1),
    "limited": lambda modes: modes.record_query({"q": QueueLimits(max_in_flight=1)}, now=0),
    "unlimited": lambda modes: modes.record_query({"q": QueueLimits()}, now=0),
    "expected": lambda modes: modes.record_expected(["q"]),
    "claimed": lambda modes: modes.record_claimed(["q"]),
}


@pytest.mark.parametrize(
    ("events", "mode"),
    [
        ("empty, expected", "direct"),
        ("limited", "declined"),
        ("declined, claimed", "declined"),
        ("declined, unlimited", "direct"),
        ("declined, empty", "watched"),
        ("declined, empty, claimed", "direct"),
        ("declined, empty, expected", "declined"),
        ("declined, empty, declined, empty at 0.9 s", "declined"),
        ("declined, empty, declined, empty at 1 s", "watched"),
        ("empty, declined, empty at 0.9 s", "watched"),
    ],
)
def test_mode_of_a_queue_follows_its_events(events, mode):
    modes = ClaimModes()

    for event in events.split(", "):
        EVENTS[event](modes)

    assert mode_of(modes) == mode
