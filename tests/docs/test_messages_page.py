"""Run the blocks of messages.md and settings.md that test_recipes.py does not run."""

from django_mqlite import conf, enqueue
from django_mqlite.handlers import _handlers
from django_mqlite.models import Message
from django_mqlite.testing import drain
from tests.support.pages import blocks_of, mqlite_setting
from tests.support.source import ROOT


def run(page: str, containing: str, **names: object) -> dict:
    (text,) = [block.text for block in blocks_of(ROOT / "docs" / page) if containing in block.text]
    exec(text, names)
    return names


def test_handler_receives_the_data(make_queue, monkeypatch):
    monkeypatch.setattr("django_mqlite.handlers._handlers", dict(_handlers))
    make_queue("order-events")
    confirmed = []
    run("messages.md", "def confirm", send_confirmation=confirmed.append)
    enqueue("order-events", {"order": 17})

    drain("order-events")

    assert confirmed == [17]


def test_loop_completes_the_claimed_messages(make_queue):
    make_queue("emails")
    enqueue("emails", {"to": 7})
    sent = []

    run("messages.md", 'claim("emails"', send=sent.append)

    assert sent == [{"to": 7}]
    assert not Message.objects.exists()


def test_example_of_the_settings_is_valid(settings):
    settings.MQLITE = mqlite_setting("reference/settings.md")

    assert conf.get_settings().dlq_max_age_ms == 90 * 86_400_000
