"""Rights of access keys, on each kind of server."""

import dataclasses

import pytest

from django_mqlite.http.rpcs import RPCS
from django_mqlite.message import CELERY, TASK
from django_mqlite.message.mail import MAIL
from django_mqlite.models import AccessKey, Message
from tests.http.serving import lease_of
from tests.support.workers import ALIAS

pytestmark = pytest.mark.rule("19.3")


@pytest.fixture
def client_of(client, file):
    """Return a client with a new access key of these rights."""

    def client_of(**rights):
        new = AccessKey.objects.db_manager(ALIAS).create_key(client.new_name("key"), **rights)
        headers = {"Authorization": f"Bearer {new.secret}"}
        return dataclasses.replace(client, headers=headers)

    return client_of


DENIED = (403, "permission_denied")


@pytest.mark.sample
@pytest.mark.every_server
def test_key_may_do_what_its_rights_say_on_its_queues(client, client_of):
    mine, other = client.queue(), client.queue()
    sender, listener = client_of(send=[mine]), client_of(listen=[mine])

    assert sender.send(mine)
    assert sender.refused("Send", queue=other, messages=[{}]) == DENIED
    assert sender.refused("Receive", queue=mine) == DENIED
    received = listener.receive_one(mine)
    assert listener.refused("Receive", queue=other) == DENIED
    assert listener.refused("Send", queue=mine, messages=[{}]) == DENIED
    assert sender.refused("Complete", **lease_of(mine, received)) == DENIED
    assert listener.settle("Complete", mine, received) == {"ok": True}


@pytest.mark.parametrize(
    ("method", "right"),
    [
        *((method, "send") for method in ("Send", "Schedule", "Cancel")),
        *(
            (method, "listen")
            for method in (
                *("Receive", "Complete", "CompleteBatch", "Abandon", "Reject", "Defer", "Renew"),
                *("RenewBatch", "ReceiveDeferred", "Peek", "Stats"),
            )
        ),
        *((method, "manage") for method in ("Redrive", "Purge")),
    ],
)
def test_rpc_needs_one_right_which_the_error_names(client, client_of, method, right):
    queue = client.queue()
    others = {name: ["*"] for name in ("send", "listen", "manage") if name != right}
    request = {"queue": queue, **({"messages": []} if method in ("Send", "Schedule") else {})}

    denied = client_of(**others).post(method, request)
    allowed = client_of(**{right: [queue]}).post(method, request)

    assert (denied.status_code, denied.json()["code"]) == DENIED
    assert repr(right) in denied.json()["message"]
    assert repr(queue) in denied.json()["message"]
    assert allowed.status_code != 403


def test_manager_of_some_queues_creates_and_lists_only_those(client, client_of):
    prefix = client.new_name("team")
    client.queue()
    manager = client_of(manage=[f"{prefix}*"])

    assert manager.call("CreateQueue", name=f"{prefix}-q") == {}
    assert manager.refused("CreateQueue", name="other") == DENIED
    assert manager.call("Subscribe", topic=f"{prefix}-t", name=f"{prefix}-s") == {}
    assert manager.refused("Subscribe", topic="t", name=f"{prefix}-s2") == DENIED
    assert manager.refused("Subscribe", topic=f"{prefix}-t", name="s") == DENIED
    assert manager.refused("Redrive", queue=f"{prefix}-q", target="other") == DENIED
    names = [queue["name"] for queue in manager.call("ListQueues")["queues"]]
    assert names == [f"{prefix}-q", f"{prefix}-s"]
    assert len(manager.call("ListSubscriptions")["subscriptions"]) == 1


@pytest.mark.every_server
def test_status_and_metrics_need_the_right_to_manage_every_queue(client, client_of):
    some, every = client_of(manage=["a*"]), client_of(manage=["*"])

    assert some.refused("Status") == DENIED
    assert every.call("Status")["auth"] is True
    responses = [
        client.http.get(client.url + "/metrics", headers=who.headers) for who in (some, every)
    ]
    assert [response.status_code for response in responses] == [403, 200]


@pytest.mark.sample
@pytest.mark.every_server
def test_unknown_expired_and_revoked_keys_are_refused(client, client_of, file):
    keys = AccessKey.objects.db_manager(ALIAS)
    name = client.new_name("key")
    revoked = keys.create_key(name, manage=["*"]).secret
    keys.revoke(name)
    for secret in (revoked, "mqk_" + "0" * 64, "mqk_x"):
        stranger = dataclasses.replace(client, headers={"Authorization": f"Bearer {secret}"})
        assert stranger.refused("ListQueues") == (401, "unauthenticated")


SENDS = [path for path in RPCS if path.endswith(("/Send", "/Schedule"))]


def post(who, path, **request):
    return who.http.post(who.url + path, headers=who.headers, json=request)


@pytest.mark.parametrize("path", SENDS)
@pytest.mark.parametrize(
    "content_type", [TASK, f" {TASK.upper()}; v=1", "application/vnd.django-mqlite.other"]
)
def test_reserved_content_type_needs_the_right_tasks(client, client_of, path, content_type):
    queue, topic = client.queue(), client.new_name("t")
    subscription = client.subscription(topic)
    others = client_of(send=["*"], listen=["*"], manage=["*"], monitor=["*"], tasks=["other"])
    messages = [{}, {"content_type": content_type, "subject": "this.x"}]

    answers = [post(others, path, queue=name, messages=messages) for name in (queue, topic)]

    assert [answer.status_code for answer in answers] == [403, 403]
    assert "'tasks'" in answers[0].json()["message"]
    assert client.numbers(queue) == client.numbers(subscription) == []
    assert post(client_of(tasks=["*"]), path, queue=queue, messages=messages).status_code == 403


@pytest.mark.parametrize("path", SENDS)
def test_task_of_a_client_is_marked_with_its_origin(client, client_of, path):
    queue = client.queue()
    claimed = {"properties": {"origin": "project"}}
    messages = [{"content_type": TASK, **claimed}, claimed]

    for sender in (client, client_of(send=[queue], tasks=[queue])):
        assert post(sender, path, queue=queue, messages=messages).status_code == 200

    stored = client.call("Peek", queue=queue)["messages"]
    assert [message["properties"]["origin"] for message in stored] == ["http", "project"] * 2


def test_task_is_redriven_into_another_queue_with_the_right_tasks(client, client_of):
    queue, target = client.queue(), client.queue()
    manager = client_of(manage=["*"], tasks=[queue])
    client.send(queue, content_type=TASK)
    client.settle("Reject", queue, client.receive_one(queue))

    assert manager.refused("Redrive", queue=queue, target=target) == DENIED
    assert client_of(manage=["*"]).call("Redrive", queue=queue) == {"moved": 1}
    client.settle("Reject", queue, client.receive_one(queue))
    reader = client_of(manage=["*"], listen=[target], tasks=[target])
    assert reader.refused("Redrive", queue=queue, target=target) == DENIED
    allowed = client_of(manage=["*"], tasks=[queue, target])
    assert allowed.call("Redrive", queue=queue, target=target) == {"moved": 1}


@pytest.mark.parametrize(
    ("method", "content_type", "request_for"),
    [
        ("Receive", MAIL, lambda _: {"max_messages": 2}),
        ("Receive", TASK, lambda _: {"max_messages": 2, "receive_mode": 1}),
        ("ReceiveDeferred", TASK, lambda number: {"seq_numbers": [number]}),
        ("Peek", CELERY, lambda _: {}),
        ("GetMessage", MAIL, lambda number: {"seq_number": number}),
        ("Why", TASK, lambda number: {"seq_number": number}),
    ],
    ids=["Receive", "receive and delete", "ReceiveDeferred", "Peek", "GetMessage", "Why"],
)
def test_mail_and_tasks_are_read_only_with_the_right_tasks(
    client, client_of, method, content_type, request_for
):
    queue, messages = client.queue(), Message.objects.db_manager(ALIAS)
    number = messages.enqueue(queue, b"{}", content_type=content_type).pk
    if method == "ReceiveDeferred":
        client.settle("Defer", queue, client.receive_one(queue))
    messages.enqueue(queue, "plain")
    path = next(path for path in RPCS if path.endswith(f"/{method}"))
    before = list(messages.order_by("pk").values())

    denied = post(client_of(listen=["*"], tasks=["a"]), path, queue=queue, **request_for(number))

    assert (denied.status_code, denied.json()["code"]) == DENIED
    assert "'tasks'" in denied.json()["message"]
    assert list(messages.order_by("pk").values()) == before
    reader = client_of(listen=[queue], tasks=[queue])
    assert post(reader, path, queue=queue, **request_for(number)).status_code == 200


@pytest.mark.parametrize(
    ("content_type", "tasks", "is_shown"),
    [(TASK, ["a"], False), (TASK, ["*"], True), (None, ["a"], True)],
)
def test_error_of_a_task_ahead_is_explained_only_with_the_right_tasks(
    client, client_of, content_type, tasks, is_shown
):
    queue, messages = client.queue(), Message.objects.db_manager(ALIAS)
    messages.enqueue(queue, b"{}", content_type=content_type, group_id="g")
    number = messages.enqueue(queue, "plain", group_id="g").pk
    messages.claim(queue)[0].abandon(delay=600, error=ValueError("reset link"))
    path = next(path for path in RPCS if path.endswith("/Why"))

    answer = post(client_of(listen=["*"], tasks=tasks), path, queue=queue, seq_number=number).json()

    assert answer["code"] == "behind_head"
    assert ("reset link" in str(answer)) == is_shown


def test_task_is_cancelled_without_the_right_tasks(client, client_of):
    queue = client.queue()
    later = {"messages": [{"content_type": TASK}, {}], "scheduled_enqueue_time_ms": 4 * 10**12}
    task, plain = client.call("Schedule", queue=queue, **later)["seq_numbers"]
    sender = client_of(send=[queue])

    assert sender.call("Cancel", queue=queue, seq_number=task)
    assert sender.call("Cancel", queue=queue, seq_number=plain)


def test_filter_is_tested_with_the_right_to_manage_some_queue(client_of):
    others = client_of(send=["*"], listen=["*"], tasks=["*"], monitor=["*"])

    assert others.refused("TestFilter", expr="true") == DENIED
    assert client_of(manage=["a"]).call("TestFilter", expr="true")["valid"]


def test_monitor_reads_counts_and_nothing_else(client, client_of):
    queue, monitor = client.queue(), client_of(monitor=["*"])

    def is_allowed(path):
        fields = ({"queue": queue}, {"name": queue}, {})
        statuses = {post(monitor, path, **request).status_code for request in fields}
        return 403 not in statuses

    allowed = {path.rpartition("/")[2] for path in RPCS if is_allowed(path)}

    assert allowed == {"Stats", "Status", "ListQueues", "ListSubscriptions"}
    assert client.http.get(client.url + "/metrics", headers=monitor.headers).status_code == 200


def test_monitor_of_one_queue_sees_only_that_queue(client, client_of):
    queue, other = client.queue(), client.queue()
    monitor = client_of(monitor=[queue])

    assert [listed["name"] for listed in monitor.call("ListQueues")["queues"]] == [queue]
    assert monitor.refused("Stats", queue=other) == DENIED
    assert monitor.refused("Status") == DENIED
    assert client.http.get(client.url + "/metrics", headers=monitor.headers).status_code == 403
