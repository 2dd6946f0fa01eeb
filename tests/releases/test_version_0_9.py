"""A task's own key, a requested retry and a step's types of 0.9.0 are kept."""

import pytest

from django_mqlite import Retry
from django_mqlite.models import Message
from django_mqlite.utils.error_text import stored_failures
from tests.releases.project import accounts
from tests.releases.releases import VERSION_0_9

pytestmark = [pytest.mark.rule("11.4"), pytest.mark.parametrize("release", [VERSION_0_9])]


def test_workers_finish_the_run_with_the_types_of_its_step(finish):
    finish("accounts")

    assert accounts.close.get_result("close").return_value == repr(accounts.read_statement())
    assert accounts.synchronize.calls.get(correlation_id="customer-7").state == "completed"


def test_waiting_call_keeps_its_key(upgraded):
    assert accounts.synchronize.enqueue(7).id == "own key"
    assert accounts.synchronize.enqueue(8).id != "own key"


def test_requested_retry_is_still_marked(upgraded):
    (failure,) = stored_failures(Message.objects.get(message_id="ask_again").errors)

    assert failure["requested"]
    assert accounts.ask_again.get_result("ask_again").errors[0].exception_class is Retry
