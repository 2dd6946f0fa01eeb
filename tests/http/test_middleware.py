"""The broker stores the properties of its clients, and does not call on_enqueue()."""

import httpx

from tests.http.serving import Client
from tests.support.middleware import middleware


def test_sent_messages_get_no_properties_from_middleware(in_process, settings):
    settings.MQLITE = {"MIDDLEWARE": [middleware(on_enqueue=lambda message: {"tenant": "broker"})]}
    client = Client(url=in_process.url, http=httpx.Client(transport=in_process))
    queue, topic = client.queue(), client.new_name("t")
    copies = client.subscription(topic)

    client.send(queue, properties={"a": "b"})
    client.send(queue, b"1", b"2", properties={"a": "b"})
    client.send(topic, properties={"a": "b"})

    stored = [m for name in (queue, copies) for m in client.call("Peek", queue=name)["messages"]]
    assert [message["properties"] for message in stored] == [{"a": "b"}] * 4
