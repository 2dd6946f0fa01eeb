"""The values that the model test draws: few, so that they coincide."""

from dataclasses import replace

from hypothesis import strategies as st

from tests.model.values import Filter, New, Options

LENGTHS = (1, 1_000, 5_000, 5_000, 30_000, 30_000, 1_800_000, 86_400_000)
"""Milliseconds: a moment, leases, a receipt's life, a day."""

MODES = {"loose": "standard", "groups": "group_fifo", "strict": "strict_fifo"}
TOPICS = {
    "news": {"news-all": "", "news-red": 'subject == "red"'},
    "odd": {"odd-broken": 'properties["colour"] == "red"'},
}
SUBSCRIPTIONS = [name for subscriptions in TOPICS.values() for name in subscriptions]

STORED_STATES = {
    **{state: state for state in ("active", "scheduled", "deferred", "completed")},
    "running": "locked",
    "failed": "dead_lettered",
}

queues = st.sampled_from([*MODES, *MODES, *SUBSCRIPTIONS[:2]])
any_queue = st.sampled_from([*MODES, *SUBSCRIPTIONS[:2]] * 2 + ["nowhere"])
indexes = st.integers(0, 9)
some_indexes = st.lists(indexes, min_size=1, max_size=4)
lengths = st.sampled_from(LENGTHS)
limits = st.integers(1, 4)
locks = st.sampled_from([None, None, 1_000, 60_000])
few = st.sampled_from([None, 1, 2])

bodies = st.sampled_from([b"", b"a", b"bb"])
news = st.builds(
    New,
    body=bodies,
    group=st.sampled_from([None, "a", "a", "b"]),
    priority=st.sampled_from([0] * 8 + [5, -1]),
    delay=st.sampled_from([None, None, None, 0, 1_000, 20_000]),
    ttl=st.sampled_from([None, None, None, None, None, None, 10_000, 90_000, 90_000, 0]),
    bound=st.sampled_from([None, None, 1, 3]),
    message_id=st.sampled_from([None, None, "m1", "m2"]),
    subject=st.sampled_from([None, "red"]),
    unique=st.sampled_from([None, None, None, "u", "v"]),
)

in_flights = st.sampled_from([0, 0, 0, 1, 2])
rates = st.sampled_from([None, None, None, (30, 70_000), (3, 7_000), (1, 20_000)])

options = st.builds(
    Options,
    lock_duration=st.sampled_from([30_000, 5_000]),
    max_attempts=st.sampled_from([2, 1, 3]),
    backoff_base=st.sampled_from([0, 0, 8_000]),
    backoff_max=st.sampled_from([3_600_000, 12_000]),
    default_ttl=st.sampled_from([0, 0, 0, 20_000]),
    fail_on_expire=st.sampled_from([True, False]),
    dedup_window=st.sampled_from([0, 0, 45_000]),
    retain_completed=st.sampled_from([0, 0, 40_000]),
    failed_max_age=st.sampled_from([0, 0, 100_000]),
    failed_max_count=st.sampled_from([0, 0, 1, 2]),
    failed_max_bytes=st.sampled_from([0, 0, 2, 3]),
    max_in_flight=in_flights,
    rate=rates,
)

requests = st.one_of(
    st.just(("complete",)),
    st.tuples(st.just("abandon"), st.sampled_from([None, 0, 0, 5_000])),
    st.tuples(st.just("snooze"), st.sampled_from([5_000, 1_000])),
    st.tuples(st.just("reject"), st.sampled_from(["R", "S"]), st.sampled_from(["", "why"])),
    st.just(("defer",)),
)

attempts = st.sampled_from([None, None, "x", "y"])
parts = st.sampled_from(["claimed_token", "queue", "pk"])
filters = st.builds(
    Filter,
    queue=st.one_of(any_queue, st.none()),
    state=st.sampled_from([None] * 8 + [*STORED_STATES]),
    group=st.sampled_from([None, None, None, "a", "b"]),
    limit_key=st.sampled_from([None] * 7 + ["k"]),
    age=st.sampled_from([None] * 8 + [1_000, 60_000]),
    indexes=st.one_of(st.none(), st.none(), some_indexes),
)
earlies = st.sampled_from([0, 0, 1])
"""Milliseconds before the moment at which something ends."""
moments = st.sampled_from(["at once", "lease over", "claimed again", "forgotten"])

keyed_queues = st.sampled_from(["loose", "loose", "loose", "news-all"])
KEY_OPTIONS = (
    (2, None, False),
    (1, None, False),
    (3, None, True),
    (0, None, True),
    (0, (1, 20_000), False),
    (1, (2, 1_000), True),
    (2, (3, 7_000), False),
)
key_options = st.sampled_from(KEY_OPTIONS)
two_key_options = st.tuples(key_options, st.sampled_from(KEY_OPTIONS[::-1]))
"""Even the simplest pair has a queue with a rate and one without."""
any_options = st.one_of(key_options, key_options, st.just((0, None, False)))
limit_keys = st.sampled_from(["k", "k", "l", "a", None])
"""The key "a" is also the name of a group."""
priorities = st.sampled_from([0] * 4 + [5, -1])
ttls = st.sampled_from([None] * 4 + [10_000, 90_000])

backlogs = st.lists(
    st.one_of(
        st.builds(New, limit_key=limit_keys),
        st.builds(New, limit_key=limit_keys, priority=priorities, ttl=ttls),
        st.builds(New, group=st.sampled_from("ab"), limit_key=st.sampled_from([None, "k"])),
    ),
    min_size=2,
    max_size=3,
)
debounced = st.builds(
    New,
    body=st.sampled_from([b"a", b"bb", b"ccc"]),
    unique=st.just("u"),
    debounce=st.sampled_from([5_000, 1_000]),
    debounce_max=st.sampled_from([5_000, 8_000, None]),
    limit_key=st.sampled_from([None, None, "k", "l"]),
    priority=priorities,
    ttl=ttls,
    message_id=st.sampled_from([None, None, None, "m1", "m2"]),
)
bursts = st.lists(
    st.tuples(debounced, st.sampled_from([999, 4_000, 0, 1_000])), min_size=3, max_size=4
)
"""Debounced messages, each with the milliseconds before it."""
keyed_news = st.one_of(
    st.builds(New, body=bodies, limit_key=limit_keys, priority=priorities),
    debounced,
    st.builds(
        replace,
        news,
        limit_key=limit_keys,
        debounce=st.sampled_from([None, None, 5_000]),
        debounce_max=st.sampled_from([None, None, None, 1_000, 8_000]),
    ),
)
