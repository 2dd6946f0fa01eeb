"""Cron expressions and time zones as people write them."""

from datetime import UTC, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from django_mqlite.recurrence.cron import Cron
from django_mqlite.recurrence.cron_spellings import surprises


def cron(expression, zone="UTC"):
    return Cron.parse(expression, zone, "S")


def two_years(expression):
    return cron(expression).last(after=0, until=2 * 365 * 86_400_000, limit=30)


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("@hourly", "0 * * * *"),
        ("@daily", "0 0 * * *"),
        (" @Midnight ", "0 0 * * *"),
        ("@weekly", "0 0 * * sun"),
        ("@monthly", "0 0 1 * *"),
        ("@yearly", "0 0 1 jan *"),
        ("@annually", "0 0 1 jan *"),
        ("0 3 * * sat-sun", "0 3 * * 0,6"),
        ("0 3 * * Friday-Monday", "0 3 * * 0,1,5,6"),
        ("0 3 * * 7-2", "0 3 * * 0-2"),
        ("0 3 * * monday", "0 3 * * 1"),
        ("0 3 * * tues,thurs", "0 3 * * 2,4"),
        ("0 3 * * monday#2", "0 3 * * 1#2"),
        ("0 3 1 november-feb *", "0 3 1 1,2,11,12 *"),
        ("0 22-2/2,12 * * *", "0 0,2,12,22 * * *"),
        ("0 0 23-1 * * sunday", "0 0 0,1,23 * * 0"),
    ],
)
def test_other_spelling_has_the_ticks_of_the_standard_one(written, meant):
    assert two_years(written) == two_years(meant) != []


@pytest.mark.parametrize("expression", ["0 3 * JAN-mar Mon-fri", "0 3 LW * *", "0 3 * * 5-7,1L"])
def test_standard_expression_keeps_its_definition(expression):
    assert cron(expression).text == f"cron {expression} (UTC)"


@pytest.mark.parametrize(
    ("expression", "cause"),
    [
        ("@reboot", "@reboot is not a time"),
        ("@every 5m", "use 'every' instead of 'cron'"),
        ("@nightly", "Use one of @yearly"),
        ("0 0 12 ? * 2", "Quartz"),
        ("0 3 * * monkey", "Bad day-of-week"),
        ("0 3 * monday *", "Bad month"),
        ("0 25-2 * * *", "Bad hour"),
        ("", "Wrong number of fields"),
    ],
)
def test_invalid_expression_is_refused_with_its_cause(expression, cause):
    with pytest.raises(ValueError, match=cause):
        cron(expression)


@pytest.mark.parametrize(
    ("zone", "name"),
    [
        ("utc", "UTC"),
        (UTC, "UTC"),
        ("europe/berlin", "Europe/Berlin"),
        (ZoneInfo("Europe/Berlin"), "Europe/Berlin"),
    ],
    ids=repr,
)
def test_time_zone_is_a_name_in_any_case_or_an_object(zone, name):
    assert cron("0 3 * * *", zone).after(0) == cron("0 3 * * *", name).after(0)


def test_time_zone_without_a_name_is_refused():
    with pytest.raises(ValueError, match="is not a known time zone"):
        cron("0 3 * * *", timezone(timedelta(hours=2)))


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("0 3 1-7 * mon", "not only when both match"),
        ("* 3 * * *", "60 times in each hour"),
        ("* */2 * * *", "60 times in each hour"),
        ("* 0 3 * * *", "60 times in each minute"),
        ("*/45 * * * *", "when the minute is 0, 45, not in steps of 45"),
        ("*/90 * * * *", "when the minute is 0, not in steps of 90"),
        ("0 */5 * * *", "when the hour is 0, 5, 10, 15, 20, not"),
        ("0 0 */45 * *", "when the day of the month is 1, not"),
        ("0 0 31 * *", 'for the last day, write "L"'),
    ],
)
def test_expression_that_misleads_has_a_surprise(expression, text):
    (surprise,) = surprises(cron(expression).expression)

    assert text in surprise


@pytest.mark.parametrize(
    "expression",
    [
        "* * * * *", "* * * * * *", "*/15 3 * * *", "* 9-17 * * mon-fri", "* */1 * * *",
        "0 0 */2 * *", "0 0 31 12 *", "0 3 * * mon#1", "0 0 1 */3 *", "@weekly",
    ],
)  # fmt: skip
def test_usual_expression_has_no_surprise(expression):
    assert list(surprises(cron(expression).expression)) == []
