"""A text that is far too long for a duration, a rate or a schedule is refused by its length."""

from argparse import ArgumentTypeError

import pytest

from django_mqlite.http.expr.parser import translate
from django_mqlite.limits.rates import read_rate
from django_mqlite.management.terminal import arguments
from django_mqlite.recurrence.cron import Cron
from django_mqlite.timing import milliseconds, seconds_in

PARSERS = {
    "duration": lambda text: milliseconds(text, "delay"),
    "rate": lambda text: read_rate(f"{text}/s", "rate"),
    "period": lambda text: read_rate(f"1/{text}s", "rate"),
    "period of a pair": lambda text: read_rate((1, text), "rate"),
    "duration of a command": arguments.duration,
    "rate of a command": arguments.rate,
    "cron": lambda text: Cron.parse(f"{text} * * * *", "UTC", "s"),
    "time zone": lambda text: Cron.parse("* * * * *", text, "s"),
}


@pytest.mark.parametrize("name", PARSERS)
def test_ten_million_digits_are_refused_with_the_limit(name):
    with pytest.raises((ValueError, ArgumentTypeError), match=r"(100|1024) characters") as error:
        PARSERS[name]("1" * 10**7)

    assert len(str(error.value)) < 100


def test_duration_of_100_characters_is_the_longest():
    text = "1s" * 50

    assert (seconds_in(text), milliseconds(text, "delay")) == (50, 50_000)
    assert seconds_in(f"1{text}") is None


def test_huge_count_of_a_rate_is_refused_with_the_range():
    with pytest.raises(ValueError, match="1 to 1,000,000"):
        read_rate((1 << 33_000_000, 1), "rate")


@pytest.mark.parametrize(("unit", "error"), [("", "invalid duration"), ("s", "292 years")])
def test_long_duration_in_a_filter_is_refused(unit, error):
    with pytest.raises(ValueError, match=error):
        translate(f'duration("{"1" * 4_000}{unit}") > seconds(1)')
