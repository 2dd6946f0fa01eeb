"""A project with only tasks never shows the words of a broker."""

import json
import os
import re
from subprocess import PIPE, STDOUT

from tests.integration.test_demo import run_demo
from tests.support.forks import start_module

BROKER_WORDS = re.compile(
    r"dead[\s_-]?letter|dlq|redriv|deliver|claim|consum|(?<![a-z])lease", re.IGNORECASE
)

LANDMARKS = {
    "demo": "failed tasks are retried",
    "worker": "has failed: no attempts left: CardDeclined",
    "mqlite list --state failed": "charge_card",
    "mqlite --help": "retry",
    "mqlite retry reports --yes": "retried",
    "assert_enqueued": "thumbnail",
    "/admin/": "Recent actions",
    "/admin/auth/group/add/": "retry",
    "/admin/django_mqlite/deadletter/": "Fraud",
}
"""Proof that the tour has reached these places."""


def test_task_user_reads_no_broker_words(subprocesses, tmp_path):
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": f"{__package__}.settings",
        "SHOP_DATABASE": str(tmp_path / "shop.sqlite3"),
    }
    path = tmp_path / "texts.json"

    code, demo = run_demo("--orders", "120")
    tour = start_module(
        f"{__package__}.tour", str(path), env=environment, stdout=PIPE, stderr=STDOUT, text=True
    )
    log, _ = tour.communicate(timeout=300)

    assert (code, tour.returncode) == (0, 0), demo + log
    texts = {"demo": demo, "log": log, **json.loads(path.read_text())}
    assert [place for place, text in LANDMARKS.items() if text not in texts[place]] == []
    assert [place for place, text in texts.items() if ": error: " in text] == []
    lines = {line: place for place, text in texts.items() for line in text.splitlines()}
    assert {line: place for line, place in lines.items() if BROKER_WORDS.search(line)} == {}
