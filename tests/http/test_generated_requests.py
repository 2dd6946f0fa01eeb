"""Generated requests never make the broker fail, and never change what their key may not change.

`make fuzz` sends 100,000 of them.
"""

import json
import os
from collections import Counter
from itertools import cycle
from typing import Any

import pytest
from django.db import connections
from hypothesis import HealthCheck, Phase, given, settings

from django_mqlite.http.rpcs import RPCS
from django_mqlite.models import AccessKey
from django_mqlite.operations.store.move import KEYS
from django_mqlite.types import RIGHTS
from tests.http.generated import ECHO, SHUT, Generated, Known, extreme_bodies, requests
from tests.http.serving import Client, start_server
from tests.support.workers import ALIAS, IS_POSTGRESQL

REQUESTS = int(os.environ.get("MQLITE_TEST_FUZZ_REQUESTS", "0"))
"""The number of random requests; by default, 300."""

INVALID_KEYS = ("none", "wrong", "revoked")
FIELDS_OF_CODES = {"code", "message"}


@pytest.fixture
def server(database):
    """A broker without a reaper on its own database, so that only requests change it."""
    log = database.beside / "generated.log"
    server = start_server("runbroker", database.name, log, "--no-reaper")
    server.wait_ready()
    yield server
    server.end()


@pytest.fixture
def root(server, http):
    return Client(url=server.url, http=http)


@pytest.fixture
def headers(database) -> dict[str, dict[str, str]]:
    """The headers of a client with each key: all rights on the open queues, one of them, none."""
    keys = AccessKey.objects.db_manager(ALIAS)
    rights: dict[str, Any] = {
        "all": {right: ["open-*", "tests.http.shop.*"] for right in RIGHTS},
        "revoked": {right: ["*"] for right in RIGHTS},
        **{right: {right: ["open-*"]} for right in RIGHTS},
    }
    secrets = {name: keys.create_key(f"fuzz-{name}", **rights[name]).secret for name in rights}
    keys.revoke("fuzz-revoked")
    secrets["wrong"] = "mqk_" + "0" * 64
    return {
        "none": {},
        **{name: {"Authorization": f"Bearer {secret}"} for name, secret in secrets.items()},
    }


@pytest.fixture
def shut(root):
    """Return the rows that no key may change: messages in each state, a topic, a lease."""
    for name in ("shut-queue", "open-1", "open-2"):
        root.call("CreateQueue", name=name, config={"lock_duration_ms": 3_600_000})
    for topic, name in (("shut-topic", "shut-copy"), ("open-topic", "open-copy")):
        root.call("Subscribe", topic=topic, name=name, filter={"expr": 'subject == "a"'})
    root.send("shut-queue", *(b"%d" % number for number in range(5)))
    root.call(
        "Send",
        queue="shut-queue",
        messages=[{"body": ""}],
        scheduled_enqueue_time_ms=4_000_000_000_000,
    )
    for method in ("Defer", "Reject"):
        root.settle(method, "shut-queue", root.receive_one("shut-queue"))
    lease = root.receive_one("shut-queue")
    held = {
        "queue": "shut-queue",
        "seq_number": lease["seq_number"],
        "lock_token": lease["lock_token"],
    }
    before = rows_of_shut_queues()
    assert {row[2] for row in before["mqlite_messages"]} == {
        *("active", "locked", "scheduled", "deferred", "dead_lettered")
    }
    return held, before


def rows_of_shut_queues() -> dict[str, list[tuple[Any, ...]]]:
    names = ", ".join(f"'{name}'" for name in SHUT)
    columns = {
        "mqlite_messages": "queue",
        "mqlite_queues": "name",
        "mqlite_subscriptions": "subscription",
        "mqlite_settlement_receipts": "queue",
    }
    with connections[ALIAS].cursor() as cursor:
        rows = {}
        for table, column in columns.items():
            cursor.execute(f"SELECT * FROM {table} WHERE {column} IN ({names}) ORDER BY 1, 2")
            rows[table] = cursor.fetchall()
    return rows


@pytest.mark.rule("24.6")
def test_generated_requests_are_answered_and_stay_within_their_rights(server, root, headers, shut):
    document = root.http.get(f"{root.url}/openapi.json").json()
    lease_of_shut_queue, before = shut
    known = Known(leases=[lease_of_shut_queue])
    statuses: Counter[int] = Counter()
    keys = cycle([*["all"] * 24, *headers])

    @settings(
        max_examples=REQUESTS or 300,
        derandomize=not REQUESTS,
        deadline=None,
        database=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(requests(document))
    def send(generated: Generated) -> None:
        key = next(keys)
        version = data_version() if key in INVALID_KEYS else None
        content = generated.content(known)
        response = root.http.request(
            generated.method,
            root.url + generated.path,
            headers=headers[key],
            content=content,
        )
        statuses[response.status_code] += 1
        check_answer(generated, key, response, document)
        if response.status_code == 401:
            assert data_version() == version, generated
        if response.status_code == 200 and isinstance(generated.body, dict):
            request = json.loads(content)
            check_right(generated, key, request)
            known.learn(request.get("queue"), response.json())

    send()
    print(f"Answers by status: {dict(sorted(statuses.items()))}")

    assert rows_of_shut_queues() == before
    assert "Traceback" not in server.output
    assert statuses[200] * 10 >= statuses.total(), "too few requests are valid"


@pytest.mark.rule("24.6")
def test_extreme_value_in_any_field_causes_no_internal_error(server, root):
    document = root.http.get(f"{root.url}/openapi.json").json()
    failures = []

    for number, (path, rpc) in enumerate(RPCS.items()):
        if rpc.decode is None:
            continue
        queue = f"queue-{number}"
        root.call("CreateQueue", name=queue)
        root.send(queue, *[b""] * 100)
        schema = document["paths"][path]["post"]["requestBody"]["content"]["application/json"]
        valid = {"queue": queue, "name": f"new-{number}", "topic": "topic", "lock_token": "TOKEN"}
        valid |= {"seq_number": "NUMBER", "messages": [{}], "task": ECHO}
        lease = root.receive_one(queue)
        for body in extreme_bodies(document, schema["schema"], valid):
            content = json.dumps(body).replace('"NUMBER"', str(lease["seq_number"]))
            response = root.http.post(
                root.url + path,
                content=content.replace("TOKEN", lease["lock_token"]),
                headers=root.headers,
            )
            if response.status_code >= 500:
                failures.append(f"{path} {content:.200} {response.text:.100}")
            if '"ok":true' in response.text and "TOKEN" in content:
                lease = root.receive_one(queue)

    assert not failures, "\n".join(failures)
    assert "Traceback" not in server.output


def data_version() -> int:
    """Return a number that changes with each commit to the database."""
    with connections[ALIAS].cursor() as cursor:
        if IS_POSTGRESQL:  # its snapshot also changes with the databases of other tests
            versions = " UNION ALL ".join(f"SELECT xmin::text FROM {table}" for table in KEYS)
            return hash(tuple(sorted(cursor.execute(versions).fetchall())))
        return int(cursor.execute("PRAGMA data_version").fetchone()[0])


def check_right(generated: Generated, key: str, request: dict[str, Any]) -> None:
    """Fail if a key without the right of the RPC was answered."""
    if key in RIGHTS and (request.get("queue") or request.get("name")):
        assert key in (RPCS[generated.path].right, RPCS[generated.path].or_right), generated


def check_answer(generated: Generated, key: str, response: Any, document: dict[str, Any]) -> None:
    assert response.status_code < 500, (generated, response.text)
    assert response.headers["content-type"] == "application/json"
    body = response.json()
    if key in INVALID_KEYS:
        assert (response.status_code, body["code"]) == (401, "unauthenticated"), generated
    if response.status_code != 200:
        assert set(body) == FIELDS_OF_CODES, generated
        assert body["code"], generated
        assert body["message"], generated
        return
    content = document["paths"][generated.path]["post"]["responses"]["200"]["content"]
    name = content["application/json"]["schema"]["$ref"].rpartition("/")[2]
    schema = document["components"]["schemas"][name]
    assert set(schema.get("required", ())) <= set(body) <= set(schema["properties"]), generated
