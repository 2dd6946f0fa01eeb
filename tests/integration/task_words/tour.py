"""Use a project as its developer would, and write all that they read to a JSON file."""

import json
import os
import re
import sys
from contextlib import redirect_stderr, redirect_stdout, suppress
from html.parser import HTMLParser
from io import StringIO
from pathlib import Path
from urllib.parse import urljoin

import django

django.setup()
# ruff: noqa: E402 - models can be imported only now

from django.contrib.auth.models import User
from django.core.management import execute_from_command_line
from django.test import Client

from django_mqlite.models import DeadLetter, Message
from django_mqlite.testing import assert_enqueued
from example_project.processes import Processes
from example_project.shop.models import Order
from example_project.shop.tasks import accept
from tests.support.waiting import wait_until

from . import tasks

APP = "/admin/django_mqlite/"
REPORTS = ("queues", "list", "errors", "stats", "tasks", "workers", "schedules", "health")
OTHERS = ("show", "why", "doctor", "retry", "cancel", "discard", "purge", "prune", "empty", "pause")
texts: dict[str, str] = {}


def record(place, text):
    texts[place] = f"{texts.get(place, '')}{text}\n"


def manage(*commands):
    for command in commands:
        output = StringIO()
        with redirect_stdout(output), redirect_stderr(output), suppress(SystemExit):
            execute_from_command_line(["manage.py", *command.split()])
        record(command, output.getvalue())


class Page(HTMLParser):
    """The text of a page, including its tooltips, and its links and hidden fields."""

    def __init__(self, response):
        super().__init__()
        assert response.status_code == 200, response.request
        self.url, self.links, self.fields = response.wsgi_request.get_full_path(), [], {}
        self.feed(response.content.decode())

    def handle_starttag(self, tag, attrs):
        attrs = dict(attrs)
        for name in attrs.keys() & {"title", "aria-label", "placeholder", "alt", "data-label"}:
            self.handle_data(attrs[name])
        if tag == "a":
            self.links.append(urljoin(self.url, attrs.get("href", "")).partition("#")[0])
        elif attrs.get("type") == "submit" and tag == "input":
            self.handle_data(attrs["value"])
        elif attrs.get("type") == "hidden":
            self.fields.setdefault(attrs["name"], []).append(attrs.get("value") or "")

    def handle_data(self, data):
        if data.strip():
            record(self.url, data.strip())


def browse(client):
    """Follow each link of the app, except those that combine filters."""
    urls = ["/", "/admin/", "/admin/auth/group/add/"]
    for url in urls:
        links = dict.fromkeys(Page(client.get(url, follow=True)).links)
        urls += [u for u in links if u.startswith(APP) and u not in urls and not SKIPPED.search(u)]


SKIPPED = re.compile(r"&|_changelist_filters|\?o=")


def hold(**options):
    """Start a call as a worker on another machine would."""
    tasks.thumbnail.enqueue(1)
    return Message.objects.claim("reports", worker="elsewhere", **options)[0]


def fail_outside_a_worker():
    released, discarded, _lost = hold(), hold(), hold(lock_duration=1)
    manage(f"mqlite show {released.pk}", f"mqlite why {released.pk}")
    manage(f"mqlite release {released.pk} --yes", f"mqlite discard {discarded.pk} --yes")
    tasks.thumbnail.using(ttl=0.001).enqueue(2)


def work(processes, client):
    order = Order.objects.create(customer_id=1, article_id=1, card="declined")
    result = accept.using(group_id="customer-1").enqueue(order.pk)
    for failing in tasks.FAILING:
        failing.enqueue(9002)
    tasks.thumbnail.using(max_attempts=2, backoff="1h").enqueue(3)
    endless = [tasks.run_until_stopped.enqueue().id for _ in range(2)]
    worker = processes.start(
        "worker", "example_project.manage", "runworker", "--shutdown-timeout=0.2"
    )
    wait_until(lambda: DeadLetter.objects.count() == len(tasks.FAILING) + 5, "the tasks to fail")
    manage(*(f"mqlite {name}" for name in REPORTS), f"mqlite discard {endless[0]} --yes")

    Order.objects.update(card="valid")
    selection = {"_selected_action": DeadLetter.objects.get(message_id=result.id).pk}
    question = Page(
        client.post(f"{APP}deadletter/", {"action": "redrive", **selection}, follow=True)
    )
    Page(client.post(question.url, question.fields, follow=True))
    wait_until(order.payments.exists, "the retry to charge the card")

    worker.terminate()
    worker.popen.wait()
    processes.forget(worker)
    record("worker", worker.output())


def main(path):
    os.environ["COLUMNS"] = "400"  # so that no word is cut off
    manage("migrate", "check --deploy")
    client = Client()
    client.force_login(User.objects.create_superuser("boss"))
    fail_outside_a_worker()
    with Processes(path.parent) as processes:
        work(processes, client)
    manage(*(f"mqlite {name}" for name in REPORTS), "mqlite doctor", "mqlite queues reports")
    manage("mqlite list --state failed")
    manage(*(f"mqlite {name} --help" for name in (*REPORTS, *OTHERS)))
    manage("mqlite --help", "runworker --help", "rundev --help")
    for call in Message.objects.all():
        manage(f"mqlite show {call.pk}", f"mqlite why {call.pk}")
    browse(client)
    manage("mqlite retry reports --yes")
    try:
        assert_enqueued(tasks.thumbnail, kwargs={"photo_id": 7})
    except AssertionError as error:
        record("assert_enqueued", error)
    path.write_text(json.dumps(texts))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
