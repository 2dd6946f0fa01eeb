"""The retries of a list send each mail once."""

from collections import Counter

import pytest
from django.core.mail import send_mail

from django_mqlite import Retry
from django_mqlite.testing import drain
from tests.mail.conftest import queued, server  # noqa: F401 - fixtures

from .support import enqueue

pytestmark = pytest.mark.usefixtures("queued")


@pytest.fixture
def recipients(server):  # noqa: F811 - the fixture
    """Run everything, and count the mails that have arrived by recipient."""

    def recipients():
        drain()
        return Counter(address.partition("@")[0] for (address,) in server.recipients)

    return recipients


def send(name):
    send_mail("News", "Text", "shop@example.com", [f"{name}@example.com"])


@pytest.mark.parametrize("error", [OSError(), Retry(), Retry(delay=1, counts=False)])
def test_retries_of_a_failed_list_skip_its_mails(define, lists, recipients, error):
    def body(items):
        for item in items:
            if item == 6 and len(lists) < 6:
                raise error
            send(item)

    enqueue(define(body, size=8), range(8))

    assert recipients() == Counter("01234567")


@pytest.mark.parametrize("bad", range(8))
def test_identical_mails_of_different_items_are_all_sent(define, recipients, bad):
    def body(items):
        for item in items:
            if item == bad:
                raise OSError
            send("ann")

    enqueue(define(body, size=8, max_attempts=4), range(8))

    assert recipients() == {"ann": 7}


@pytest.mark.parametrize("bad", [0, 1])
def test_item_that_failed_alone_does_not_skip_the_mail_of_another(define, lists, recipients, bad):
    def body(items):
        return [OSError() if item == bad and len(lists) == 1 else send("ann") for item in items]

    enqueue(define(body), range(2))

    assert recipients() == {"ann": 2}
