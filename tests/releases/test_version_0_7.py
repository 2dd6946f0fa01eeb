"""A call that 0.7.0 or later has exempted from timeouts stays exempt."""

import pytest

from django_mqlite.models import Message
from tests.releases.project.reports import summarize
from tests.releases.releases import VERSION_0_7, VERSION_0_8, VERSION_0_9

pytestmark = [
    pytest.mark.rule("11.4"),
    pytest.mark.parametrize("release", [VERSION_0_7, VERSION_0_8, VERSION_0_9]),
]


def test_stored_call_keeps_its_option(upgraded):
    assert summarize.get_result("no timeout").task.timeout is False


def test_workers_run_the_call_without_a_timeout(finish):
    finish("reports")

    call = Message.objects.get(message_id="no timeout")
    assert (call.state, call.delivery_count) == ("completed", 1)
