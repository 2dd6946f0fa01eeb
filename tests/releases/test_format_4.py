"""Work left by 0.3.0 or later continues: mail, a renamed task, a restarted run and a chain."""

import json
import re
from email import message_from_bytes
from email.policy import default

import pytest

from django_mqlite.models import Message
from django_mqlite.workflows import send
from tests.releases.project.tasks import add
from tests.releases.releases import manage, releases_since

pytestmark = [pytest.mark.rule("11.4"), pytest.mark.parametrize("release", releases_since(4))]


def test_waiting_mail_is_sent_once_and_whole(finish):
    message_ids = Message.objects.filter(queue="mqlite-mail").order_by("-pk")
    message_ids = [f"<{message.correlation_id}>" for message in message_ids]

    output = finish("mqlite-mail")

    sent = sorted(map(json.loads, re.findall(r"^mail (.*)", output, re.MULTILINE)))
    assert [to for to, _ in sent] == [["ann@example.com", "bob@example.com"], ["eve@example.com"]]
    invoice, retried = (message_from_bytes(mime.encode(), policy=default) for _, mime in sent)
    assert [invoice["Message-ID"], retried["Message-ID"]] == message_ids
    headers = [invoice[name] for name in ("Subject", "From", "X-Order", "Bcc")]
    assert headers == ["Invoice “é”", "Shop <shop@example.com>", "7", None]
    parts = [part for part in invoice.walk() if not part.is_multipart()]
    assert [(part.get_content_type(), part.get_content().strip()) for part in parts] == [
        ("text/plain", "Plain ✓"),
        ("text/html", "<p>HTML ✓</p>"),
        ("application/pdf", b"%PDF\x00\xff"),
    ]


def test_calls_run_and_chain_finish_without_repeating_a_step(finish):
    for month in ("February", "March"):
        assert send("restarted", "paid", month, append=True)

    output = finish("later")

    calls = sorted(re.findall(r"^(?:step|celery) \w+ \w+", output, re.MULTILINE))
    assert calls == [
        *("celery double 20", "celery double 40"),
        *("step bill 3", "step welcome Ann", "step welcome Bob"),
    ]
    results = map(add.get_backend().get_result, ("old name", "new name", "restarted"))
    assert [result.return_value for result in results] == [
        "welcome Ann",
        "welcome Bob",
        [["January", True], ["February", True], ["March", True]],
    ]


REPEAT_CALLS = """
from tests.releases.project.renamed import welcome
print("ids:", [welcome.enqueue(name).id for name in ("Ann", "Bob")])
"""


def test_calls_under_both_names_keep_their_unique_keys(subprocesses, stored):
    assert manage(stored, "migrate").ended_well()

    process = manage(stored, "shell", "-c", REPEAT_CALLS)

    assert process.ended_well()
    assert "ids: ['old name', 'new name']" in process.output
