"""The tests of Celery that cannot pass on django-mqlite, and the verdict on a run."""

from fnmatch import fnmatchcase

PROTOCOL_1 = "Celery's protocol 1 is refused."

FAILURES = {
    "test_group_results_reach_the_next_group[*-1]": PROTOCOL_1,
    "test_pending_chord_keeps_header_errback[*-1]": PROTOCOL_1,
    "test_chord_on_error": "Its last assertions read the keys of Celery's Redis backend.",
    "test_chord_header_id_duplicated_on_rabbitmq_msg_duplication[*]": (
        "It publishes an object that is not JSON, which only RabbitMQ ignores. It is an expected "
        "failure on Redis too."
    ),
    "test_redis_subscribed_channels_leak": "It counts Redis's channels, and fails on Redis too.",
    "test_simple_chord_with_a_delay_in_group_save": "It skips itself: it patches another backend.",
}
"""The names of tests, with * as a wildcard, and the reasons why they cannot pass."""


def problems(outcomes: dict[str, str], failures: dict[str, str]) -> list[str]:
    """Return a line for each test with an unexpected outcome. A skipped test must be listed."""
    lines = []
    for test, outcome in sorted(outcomes.items()):
        is_listed = any(fnmatchcase(test, "*::" + name.replace("[", "[[]")) for name in failures)
        if is_listed == (outcome in {"passed", "xfailed"}):
            lines.append(f"{test}: {outcome}" + ", but it is listed" * is_listed)
    return lines
