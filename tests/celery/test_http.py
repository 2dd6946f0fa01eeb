"""Over HTTP, only a key with the right `tasks` can make a worker run a Celery task."""

from base64 import b64encode

import httpx
import pytest

from django_mqlite.http.rpcs import RPCS
from django_mqlite.message import CELERY
from django_mqlite.models import AccessKey, Message, Subscription
from django_mqlite.testing import drain
from tests.http.in_process import serve_in_process

pytestmark = pytest.mark.django_db(transaction=True)

SENDS = [path for path in RPCS if path.endswith(("/Send", "/Schedule"))]


@pytest.fixture
def poster(app):
    """Return a function that posts requests with a new key of these rights."""

    def poster(**rights):
        key = AccessKey.objects.create_key(f"key-{AccessKey.objects.count()}", **rights)
        headers = {"Authorization": f"Bearer {key.secret}"}
        client = httpx.Client(transport=broker, base_url=broker.url, headers=headers)

        def post(path, **request):
            return client.post(path, json=request)

        return post

    with serve_in_process("default") as broker:
        yield poster


def path_of(method):
    return next(path for path in RPCS if path.endswith(f"/{method}"))


@pytest.mark.rule("28.9")
def test_content_type_is_reserved_on_every_route(poster, add, make_queue):
    result = add.delay(1, 2)
    (sent,) = Message.objects.claim("celery")
    sent.reject("Rejected")
    make_queue("other")
    Subscription.objects.subscribe("events", "subscribed")
    post = poster(**dict.fromkeys(("send", "listen", "manage", "call"), ("*",)))
    call = {"body": b64encode(sent.body).decode(), "subject": "add", "correlation_id": result.id}

    statuses = {
        post(path, queue=name, messages=[{**call, **fields}]).status_code
        for path in SENDS
        for name in ("celery", "events")
        for fields in (
            {"content_type": CELERY},
            {"content_type": f" {CELERY.upper()}; v=1"},
            {"content_type": CELERY, "reply_to": "celery:join"},
            {"content_type": CELERY, "reply_to": "celery:report"},
        )
    }

    assert statuses == {403}
    assert post(SENDS[0], queue="celery", messages=[{"contentType": CELERY}]).status_code == 400
    assert post(path_of("Redrive"), queue="celery", target="other").status_code == 403
    assert Message.objects.count() == 1
    allowed = poster(send=["celery"], tasks=["celery"])
    allowed(SENDS[0], queue="celery", messages=[{**call, "content_type": CELERY}])
    drain()
    assert result.get() == 3


@pytest.mark.parametrize("role", ["celery:join", "celery:report", "celery:retry"])
def test_reply_to_does_not_make_a_plain_message_a_task(poster, add, role):
    add.apply_async((1, 2), countdown=10**5)
    body = b64encode(Message.objects.get().body).decode()
    message = {"body": body, "subject": "add", "reply_to": role, "content_type": "application/json"}
    poster(send=["*"])(SENDS[0], queue="celery", messages=[message])

    drain(retries=False)

    assert Message.objects.get(reply_to=role).result is None
    assert Message.objects.get(reply_to=role).state == "scheduled"  # it has no handler


def test_celery_task_cannot_be_called_and_is_not_suggested(poster, add):
    call = poster(call=["*"])

    refused = call(path_of("CallTask"), task="add", args=[1, 2])
    misspelled = call(path_of("CallTask"), task="shop.add")

    assert (refused.status_code, misspelled.status_code) == (400, 404)
    assert "is a Celery task, which cannot be called over HTTP" in refused.json()["message"]
    assert "'add'" not in misspelled.json()["message"]
    assert not Message.objects.exists()
