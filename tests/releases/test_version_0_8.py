"""A run without compensation, kept mail, a schedule and a deleted message since 0.8.0 are kept."""

import json
import re

import pytest

from django_mqlite.models import Message, Schedule
from django_mqlite.testing import drain
from tests.releases.project.flows import read
from tests.releases.releases import VERSION_0_8, VERSION_0_9

pytestmark = [
    pytest.mark.rule("11.4"),
    pytest.mark.parametrize("release", [VERSION_0_8, VERSION_0_9]),
]


def test_workers_finish_the_run_and_send_each_kept_mail_once(finish):
    output = finish("pages", "mqlite-mail-kept")

    assert read.get_result("reading").return_value == [{"sum": 3}, {"sum": 7}]
    assert "step open" not in output
    sent = sorted(to for to, _ in map(json.loads, re.findall(r"^mail (.*)", output, re.MULTILINE)))
    assert sent == [["ann@example.org"], ["bob@example.org"]]


def test_stored_schedule_keeps_its_limit_of_attempts(upgraded, clock):
    Schedule.objects.resume("digest")
    clock.advance(60)

    drain("strict", schedules=True)

    assert Message.objects.get(queue="ticks").max_delivery_count == 3


def test_repeated_claim_returns_the_deleted_message_with_its_limit_key(upgraded):
    (message,) = Message.objects.claim_and_delete("taken", attempt_id="taken")

    assert (message.data, message.limit_key) == ("taken", "a")
