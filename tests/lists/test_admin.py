"""The admin does not show a call as stuck while its list fills."""

from django_mqlite.models import Message
from tests.integration.admin.pages import MESSAGES, page_of, words_of


def test_call_is_ready_when_its_list_is_full(admin_client, define, clock):
    index = define(size=2, wait="30m")
    index.enqueue(1)
    clock.advance(300)
    urls = MESSAGES, page_of(Message.objects.get())

    filling = [words_of(admin_client.get(url)) for url in urls]
    index.enqueue(2)

    for page in filling:
        assert "Ready when its list is full (1 of 2), at the latest in 25 min" in page
    assert "Ready for 5 min" in words_of(admin_client.get(MESSAGES))
