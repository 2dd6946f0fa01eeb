"""The examples of docs/reference/http-api.md and of the OpenAPI document, against a real broker."""

import json
import re
import shutil
import sqlite3
import subprocess
from contextlib import closing

import pytest

from django_mqlite.client import Client
from django_mqlite.http import openapi, wire
from django_mqlite.http.expr.parser import translate
from django_mqlite.http.rpcs import RPCS
from django_mqlite.http.rpcs.services import SERVICES
from tests.http.serving import TOKEN, Server, start_server
from tests.support.pages import blocks_of, calls_of
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE
from tests.support.walk import fits

QUEUE, ADMIN, OWN = SERVICES
PAGE = ROOT / "docs" / "reference/http-api.md"
LEASE = re.compile(r'"seq_number": (\d+), "lock_token": "5f0c…"')
RESULT_ID = re.compile("019b7a52-…")

OK = '{"ok":true}'
BOTH = '{"messages":[{"seq_number":1,"body":"aGVsbG8=",…"lock_token":"…"},{"seq_number":2,…}]}'
SECOND_OK = '{"results":[{"seq_number":2,"ok":true}]}'
READY = '{"id":"…","task":"…shop.tasks.add","status":"READY",…}'
SESSION = (
    (ADMIN + "CreateQueue", "{}"),
    (QUEUE + "Send", '{"seq_numbers":[1,2]}'),
    (QUEUE + "Schedule", '{"seq_numbers":[3]}'),
    (QUEUE + "Cancel", OK),
    (QUEUE + "Receive", BOTH),
    (QUEUE + "Renew", OK),
    (OWN + "Extend", '{"locked_until_ms":…}'),
    (QUEUE + "RenewBatch", '{"results":[{"seq_number":2,"ok":true,"locked_until_ms":…}]}'),
    (OWN + "Why", '{"seq_number":1,"code":"leased","text":"is running on http:root with …}'),
    (QUEUE + "Abandon", OK),
    (OWN + "AbandonBatch", SECOND_OK),
    (OWN + "GetMessage", '{"message":{…"message":"the printer is offline","delivery":1,…}}'),
    (QUEUE + "Receive", BOTH),
    (QUEUE + "Defer", OK),
    (QUEUE + "ReceiveDeferred", '{"messages":[{"seq_number":1,…}]}'),
    (QUEUE + "Reject", OK),
    (OWN + "RejectBatch", SECOND_OK),
    (QUEUE + "Peek", '{"messages":[{"seq_number":1,…"dead_letter_reason":"NoAddress"…}]}'),
    (QUEUE + "Stats", '{"queue":"orders","active":0,…"dead_lettered":2,"total":2,…}'),
    (ADMIN + "Redrive", '{"moved":2}'),
    (QUEUE + "Receive", BOTH),
    (QUEUE + "CompleteBatch", SECOND_OK),
    (QUEUE + "Defer", OK),
    (OWN + "Activate", OK),
    (QUEUE + "Receive", '{"messages":[{"seq_number":1,…}]}'),
    (QUEUE + "Complete", OK),
    (OWN + "Send", '{"results":[{"seq_number":4,"duplicate":false,…},{"seq_number":5,…}]}'),
    (OWN + "Discard", OK),
    (OWN + "DiscardQueue", '{"discarded":1}'),
    (ADMIN + "Purge", '{"purged":0}'),
    (OWN + "Pause", '{"changed":true}'),
    (OWN + "Resume", '{"changed":true}'),
    (ADMIN + "Subscribe", "{}"),
    (ADMIN + "TestFilter", '{"valid":true,"ran":true,"matched":false}'),
    (ADMIN + "ListQueues", '{"queues":[{"name":"audit","kind":"subscription",…"orders",…}]}'),
    (ADMIN + "ListSubscriptions", '{"subscriptions":[{"topic":"events","name":"audit",…}]}'),
    (ADMIN + "Status", '{"version":"…","backend":"local file",…"queues":3,"subscriptions":1,…}'),
    (OWN + "Unsubscribe", OK),
    (OWN + "DeleteQueue", OK),
    (OWN + "CallTask", READY),
    (OWN + "GetTaskResult", READY),
)
"""An order in which the examples of the OpenAPI document succeed, and their answers."""

needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="NOT TESTED: no curl")


@pytest.fixture
def server(tmp_path, migrated):
    database = str(shutil.copy(migrated, tmp_path / "queue.sqlite3"))
    with closing(sqlite3.connect(database, isolation_level=None)) as connection:
        connection.execute("DELETE FROM mqlite_queues WHERE name <> 'default'")  # of the settings
    server = start_server("runbroker", database, tmp_path / "broker.log")
    try:
        server.wait_ready()
        yield server
    finally:
        server.end()


def run(command: str, server: Server) -> str:
    return subprocess.run(
        command.replace("curl ", "curl --silent --show-error ", 1),
        shell=True,
        env={"URL": server.url, "KEY": TOKEN, "PATH": "/usr/bin:/bin"},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=True,
    ).stdout


def with_tokens(command: str, tokens: dict[int, str]) -> str:
    """Replace the tokens on the page by those that were received."""

    def lease(match: re.Match[str]) -> str:
        return f'"seq_number": {match[1]}, "lock_token": "{tokens[int(match[1])]}"'

    return LEASE.sub(lease, command)


def check_answers(calls: list[tuple[str, str]], server: Server) -> None:
    """Run the commands in order, and compare each answer with the expected one."""
    tokens: dict[int, str] = {}
    result_id = ""
    assert calls
    for command, shown in calls:
        local = RESULT_ID.sub(result_id, command.replace("shop.tasks", "tests.http.shop.tasks"))
        output = run(with_tokens(local, tokens), server)

        assert fits(shown.replace("5f0c…", "…"), output), (command, output)
        result_id = json.loads(output).get("id", "")
        for message in json.loads(output).get("messages", ()):
            tokens[message["seq_number"]] = message.get("lock_token", "")


def example_command(path: str) -> str:
    """Return a curl command with the example request of a procedure, if it takes a request."""
    operation = json.loads(openapi.document())["paths"][path]["post"]
    body = operation.get("requestBody")
    example = body["content"]["application/json"]["example"] if body else {}
    # The document sorts its keys.
    text = re.sub(
        r'("lock_token": "5f0c…")(.*?), ("seq_number": \d+)',
        r"\3, \1\2",
        json.dumps(example, ensure_ascii=False),
    )
    return f"""curl -H "Authorization: Bearer $KEY" $URL{path} -d '{text}'"""


@needs_curl
def test_examples_of_the_page_have_the_shown_answers(subprocesses, server):
    blocks = [block for block in blocks_of(PAGE) if block.language == "console"]
    calls = [(call.command, call.shown) for block in blocks for call in calls_of(block)]

    check_answers(calls, server)


@needs_curl
def test_examples_of_the_openapi_document_succeed(subprocesses, server):
    check_answers([(example_command(path), answer) for path, answer in SESSION], server)


def test_every_procedure_has_an_example():
    assert {path for path, _ in SESSION} == set(RPCS)


def test_page_lists_every_procedure_under_its_service():
    listed = set()
    for section in PAGE.read_text(encoding="utf-8").split("\n#"):
        if service := re.search(r"^The path .*`(/\S+/)`", section, re.MULTILINE):
            cells = " ".join(re.findall(r"^\| (`[A-Z][^|]+)", section, re.MULTILINE))
            listed |= {service[1] + name for name in re.findall(r"\w+", cells)}

    assert listed == set(RPCS)


def test_page_names_every_field_of_a_message():
    section = PAGE.read_text(encoding="utf-8").partition("## Messages")[2].partition("\n#")[0]

    assert [name for name in wire.Message.__struct_fields__ if f"`{name}`" not in section] == []


def test_page_names_every_field_of_the_procedures():
    schemas = json.loads(openapi.document())["components"]["schemas"]
    del schemas["DiscoveryCard"]  # the response to `GET /`
    fields = {field for schema in schemas.values() for field in schema["properties"]}

    assert fields - set(re.findall(r"`(\w+)`", PAGE.read_text(encoding="utf-8"))) == set()


def test_client_methods_are_on_their_page():
    page = (ROOT / "docs" / "http.md").read_text(encoding="utf-8") + PAGE.read_text("utf-8")
    methods = {name for name in dir(Client) if not name.startswith("_")}

    assert methods - set(re.findall(r"`(?:client\.)?(\w+)\(", page)) == set()


def test_filters_of_the_page_can_be_translated():
    (block,) = [block for block in blocks_of(PAGE) if block.language == "text"]

    assert all(translate(line) for line in block.text.splitlines())
