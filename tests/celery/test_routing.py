"""Celery's routes, and the queues that `migrate` creates for them."""

import re

import pytest
from celery import Celery
from kombu import Exchange, binding
from kombu import Queue as CeleryQueue
from kombu.common import Broadcast

from django_mqlite.celery import NotSupported
from django_mqlite.exceptions import QueueNotFound
from django_mqlite.models import DeadLetter, Message, Queue
from django_mqlite.testing import drain

MEDIA, NEWS = Exchange("media"), Exchange("news", type="topic")

QUEUES = [
    CeleryQueue("celery"),
    CeleryQueue("video", MEDIA, "media.video"),
    CeleryQueue("sport", [binding(NEWS, "sport.#"), binding(NEWS, "*.live")]),
    CeleryQueue("tennis", NEWS, "#.tennis"),
    Broadcast("everyone"),
]


@pytest.fixture
def routed(app):
    """Return the task `shop.mail` of an app with these settings, after creating its queues."""

    def routed(options=None, **settings):
        app = Celery("routes", broker="mqlite://", backend="mqlite://", fixups=[], **settings)

        @app.task(name="shop.mail", shared=False, **options or {})
        def task(*args):
            return "sent"

        Queue.objects.sync()
        return task

    return routed


def queue_names():
    return set(Queue.objects.values_list("name", flat=True)) - {"celery", "default"}


@pytest.mark.parametrize(
    "settings",
    [
        {"task_default_queue": "mail"},
        {"options": {"queue": "mail"}},
        {"task_routes": {"shop.mail": "mail"}},
        {"task_routes": {"shop.*": {"queue": "mail"}}},
        {"task_routes": ([(re.compile(r"shop\.m"), {"queue": CeleryQueue("mail")})],)},
        {"task_routes": [lambda name, *_, **__: {"queue": "mail"}]},
    ],
    ids=["default", "decorator", "name", "glob", "regex", "function"],
)
@pytest.mark.filterwarnings("ignore:\\s*The 'queue' task attribute is deprecated")
@pytest.mark.rule("28.1")
def test_routed_queue_is_created_and_served(routed, settings):
    result = routed(**settings).delay()

    assert queue_names() == {"mail"}
    assert [message.queue for message in drain()] == ["mail"]
    assert result.get() == "sent"


def test_routes_of_tasks_in_other_projects_create_queues(routed):
    routed(task_routes={"other.task": "exact", "other.*": {"queue": "pattern"}})

    assert queue_names() == {"exact", "pattern"}


def test_route_without_a_queue_uses_the_default(routed):
    routed(task_routes={"shop.mail": {"priority": 5}}).delay()

    assert queue_names() == set()
    assert [(message.queue, message.priority) for message in drain()] == [("celery", 5)]


def test_router_that_needs_arguments_uses_declared_queues(routed, settings):
    settings.MQLITE = {"QUEUES": {"eu": {}}}
    task = routed(task_routes=[lambda name, args, *_, **__: {"queue": args[0]}])

    task.delay("eu")

    assert [message.queue for message in drain()] == ["eu"]


@pytest.mark.parametrize(
    ("options", "queue"),
    [
        ({"queue": "video"}, "video"),
        ({"queue": "tennis"}, "tennis"),
        ({"exchange": "media", "routing_key": "media.video"}, "video"),
        ({"exchange": "news", "routing_key": "sport"}, "sport"),
        ({"exchange": "news", "routing_key": "sport.golf.open"}, "sport"),
        ({"exchange": "news", "routing_key": "chess.live"}, "sport"),
        ({"exchange": "news", "routing_key": "table.tennis"}, "tennis"),
    ],
)
def test_exchange_routes_to_its_bound_queue(routed, options, queue):
    routed(task_queues=QUEUES).apply_async(**options)

    assert queue_names() == {"video", "sport", "tennis"}
    assert [message.queue for message in drain()] == [queue]


@pytest.mark.parametrize(
    "options",
    [
        {"exchange": "media", "routing_key": "media.audio"},
        {"exchange": "news", "routing_key": "sports"},
        {"exchange": "news", "routing_key": "blitz.chess.live"},
        {"exchange": "news", "routing_key": "sport.tennis"},
        {"queue": "everyone"},
    ],
)
def test_route_to_no_queue_or_to_several_is_refused(routed, options):
    with pytest.raises(NotSupported, match="exactly one queue"):
        routed(task_queues=QUEUES).apply_async(**options)

    assert not Message.objects.exists()


@pytest.mark.usefixtures("only_existing_queues")
def test_missing_queue_is_refused_with_the_cure(add):
    with pytest.raises(QueueNotFound, match=r"'mail'.*MQLITE\['QUEUES'\].*migrate"):
        add.apply_async((1, 2), queue="mail")


@pytest.mark.parametrize("name", ["mail", "mail:high", "tenant:42", "{celery}", "почта", "x" * 200])
def test_queue_is_created_on_first_use_and_keeps_its_name_for_celery(task, name):
    @task(bind=True)
    def where(self):
        if not self.request.retries:
            raise self.retry(countdown=0)
        return self.request.delivery_info["routing_key"]

    result = where.apply_async(queue=name)
    drain()

    (stored,) = queue_names()
    assert result.get() == name
    assert (stored == name) == name.startswith("mail")


def test_created_queue_of_another_project_is_not_served(app):
    app.send_task("billing.charge", queue="billing")

    assert drain() == []
    assert Message.objects.get().queue == "billing"


def test_number_of_created_queues_is_limited(add, monkeypatch):
    monkeypatch.setattr("django_mqlite.celery.sending.queues.MAX_QUEUES", 1)

    with pytest.raises(NotSupported, match="'mail' was not created"):
        add.apply_async((1, 2), queue="mail")


@pytest.mark.usefixtures("only_existing_queues")
def test_link_to_a_missing_queue_fails_its_chain(add):
    result = (add.s(1, 2) | add.s(3).set(queue="mail")).delay()

    drain()

    assert "no queue 'mail'" in DeadLetter.objects.get().dead_letter_description
    assert result.state == "FAILURE"


def test_finding_the_routed_queues_does_not_make_a_worker_serve_them(routed):
    task = routed(task_routes={"shop.mail": "gpu"})

    assert (queue_names(), list(task.app.amqp.queues)) == ({"gpu"}, ["celery"])
