"""A site with a long history and little work, and the operations that must not read its results.

The test of rule 11.8 counts what they read, and the benchmark `old_site` times them.
"""

import io
import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from unittest import mock

from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import connection
from django.tasks import task
from django.test import Client, RequestFactory

from django_mqlite import timing
from django_mqlite.admin.messages.causes import with_keys
from django_mqlite.celery.monitoring.backlog import Backlog
from django_mqlite.http import views
from django_mqlite.http.rpcs.services import RPCS
from django_mqlite.message import TASK
from django_mqlite.models import AccessKey, Message, Queue, Subscription
from django_mqlite.monitoring.health import lasting_problems
from django_mqlite.operations.causes import Cause, Group
from django_mqlite.queue.lookup import newest_id
from django_mqlite.testing import drain
from django_mqlite.worker.upkeep.reaper import Reaper
from tests.support.operations import overwrite


@task()
def charge(order: int) -> int:
    return order


PATH = charge.module_path
DAY = 86_400_000

# A third of the results are those of another task, in the queue "mail".
RESULTS = """
    INSERT INTO mqlite_messages (
        queue, subject, state, visible_at, enqueued_at, locked_at, finished_at, kept_until,
        delivery_count, locked_by, message_id, content_type, body, result)
    WITH RECURSIVE numbers(n) AS (
        SELECT %(first)s UNION ALL SELECT n + 1 FROM numbers WHERE n + 1 < %(end)s)
    SELECT CASE n %% 3 WHEN 0 THEN 'mail' ELSE 'default' END,
           CASE n %% 3 WHEN 0 THEN 'shop.tasks.send_receipt' ELSE %(path)s END, 'completed',
           %(at)s + n, %(at)s + n, %(at)s + n, %(at)s + n, %(until)s + n, 1, 'web-1:4711:0a1b2c3d',
           '0123456789abcdef012345' || (1000000000 + n), %(type)s, %(body)s, '7'
      FROM numbers
"""
STEPS = """
    INSERT INTO mqlite_steps (run, name, kind, state, ordinal, started_at, finished_at, value)
    SELECT id, 'pay', 'step', 'done', 1, enqueued_at, finished_at, '7'
      FROM mqlite_messages WHERE id > %(newest)s AND queue = 'mail'
"""
CELERY_RESULTS = """
    INSERT INTO mqlite_celery (kind, name, state, expires_at, value)
    SELECT 'result', message_id, 'SUCCESS', kept_until, '{}'
      FROM mqlite_messages WHERE id > %(newest)s AND queue = 'mail'
"""


class OldSite:
    """The site, with a client of its admin and a key for its broker."""

    def __init__(self) -> None:
        for name in ("default", "mail", "quiet"):
            Queue.objects.create_or_configure(name)
        Queue.objects.create_or_configure("keyed", max_in_flight_per_key=1)
        self.results = self.result = self.failed = self.ready = 0
        self.client = Client()
        self.client.force_login(User.objects.create_superuser("operator"))
        rights = {right: ["*"] for right in ("send", "listen", "manage", "tasks")}
        _, self.secret = AccessKey.objects.create_key("operator", **rights)

    def grow_to(self, results: int) -> None:
        """Add results that are a day old, with steps and results of Celery."""
        now, newest = timing.now_ms(), newest_id("default")
        values = {"first": self.results, "end": results, "at": now - DAY, "until": now + 6 * DAY}
        call = {"path": PATH, "type": TASK, "body": b'{"args":[123456],"kwargs":{}}'}
        with connection.cursor() as cursor:
            for sql in (RESULTS, STEPS, CELERY_RESULTS):
                cursor.execute(sql, {**values, **call, "newest": newest})
        self.results, self.result = results, newest_id("default")

    def add_work(self) -> None:
        """Add three failed and three ready tasks, and a message with a limit key."""
        for order in range(3):
            charge.enqueue(order)
            self.failed = newest_id("default")
            Message.objects.discard(self.failed)
            charge.enqueue(order)
        self.ready = newest_id("default")
        Message.objects.enqueue("keyed", 1, limit_key="customer-7")
        # A retry of all matches skips the discarded ones.
        overwrite(Message.objects.filter(pk=self.failed), dead_letter_reason="Broken")

    def page(self, url: str) -> None:
        response = self.client.get(f"/admin/django_mqlite/{self._filled(url)}")
        assert response.status_code == 200, url

    def action(self, line: str) -> None:
        """Open the confirmation of an action on all matching messages."""
        name, url = self._filled(line).split()
        data = {"action": name, "select_across": 1, "index": 0, "_selected_action": self.ready}
        response = self.client.post(f"/admin/django_mqlite/{url}", data)
        assert response.status_code == (302 if name in ("release", "run_now") else 200), line

    def command(self, line: str) -> None:
        """Run a command on a terminal, and confirm its question."""
        with (
            mock.patch("sys.stdin", mock.Mock(isatty=lambda: True, readline=lambda: "yes")),
            suppress(*((CommandError, SystemExit) if line == "mqlite health" else ())),
        ):
            call_command(*self._filled(line).split(), stdout=io.StringIO(), stderr=io.StringIO())

    def rpc(self, line: str) -> None:
        name, *fields = self._filled(line).split()
        pairs = (field.split("=") for field in fields)
        body = json.dumps({key: int(text) if text.isdecimal() else text for key, text in pairs})
        path = next(path for path in RPCS if path.endswith(f"/{name}"))
        headers = {"Authorization": f"Bearer {self.secret}"}
        request = RequestFactory().post(path, body, "application/json", headers=headers)
        with mock.patch.object(views, "_broker", views.Broker.configured):
            response = views.serve(request, path[1:])
        assert response.status_code == 200, response.content

    def _filled(self, text: str) -> str:
        cause, _ = next(with_keys([Group(Cause(TASK, PATH, None, "Broken", None), 1, 0)]))
        return text.format(path=PATH, cause=cause, **vars(self))

    def operations(self) -> dict[str, Callable[[], object]]:
        """Return the operations by name. Call add_work(), and then run them in this order."""
        tables = {self.page: PAGES, self.action: ACTIONS, self.rpc: CALLS, self.command: COMMANDS}
        return {
            **{line: partial(run, line) for run, lines in tables.items() for line in lines},
            "health probe": lambda: lasting_problems("default", loaded_at=0),
            "Celery's queue length": lambda: Backlog().llen("default"),
            "enqueue, run and read a task": _run_task,
            "reaper": _reap,
            "delete a selected result": self._select_result,
            "migration of the project": _migrate,
            "delete an empty queue": self._delete_queue,
            "unsubscribe": self._unsubscribe,
        }

    def _select_result(self) -> None:
        url = "/admin/django_mqlite/message/?state=completed&queue=default&q=tests."
        data = {"action": "prune", "index": 0, "_selected_action": [self.result, self.result - 1]}
        assert self.client.post(url, data).status_code == 200

    def _delete_queue(self) -> None:
        Queue.objects.create_queue("unused")
        self.command("mqlite queues unused --delete")

    def _unsubscribe(self) -> None:
        Subscription.objects.subscribe("orders", "audit")
        self.command("mqlite unsubscribe audit")


def _run_task() -> None:
    result = charge.enqueue(7)
    drain("default")
    assert charge.get_result(result.id).return_value == 7


def _reap() -> None:
    reaper = Reaper("default")
    for _ in range(30):  # a poll runs one batch of the housekeeping
        reaper.poll()


def _migrate() -> None:
    with connection.schema_editor() as editor:
        editor.execute("CREATE TABLE shop_order (task bigint REFERENCES mqlite_messages (id))")
        editor.execute("DROP TABLE shop_order")
        charge.enqueue(7)


STATES = ("active", "retrying", "not_due", "waiting", "completed", "dead_lettered")
FILTERS = (
    "", *(f"state={state}" for state in STATES), "queue=default", "queue=mail", "queue=quiet",
    "since=1h", "since=1h&state=completed", "group=a", "error_class=KeyError", "runs=waiting",
)  # fmt: skip
PAGES = (
    "", "queue/", "queue/overview/", "queue/default/change/", "task/", "task/{path}/change/",
    "queue/keyed/change/", "schedule/", "subscription/", "accesskey/",
    "message/{result}/change/", "message/{ready}/change/", "deadletter/{failed}/change/",
    *(f"message/?{query}" for query in FILTERS),
    *(f"message/?q=tests.&{query}" for query in FILTERS),
    "message/?q={result}", "message/?q=charge", "message/?q={path}&queue=mail", "message/?q=a@b.c",
    "message/?task={path}", "message/?task={path}&queue=mail", "message/?task={path}&state=active",
    "message/?task={path}&since=1h", "message/?until=1h", "message/?worker=a", "message/?runs=all",
    "message/?contains=nothing", "message/?contains=nothing&q=tests.", "message/?event=paid",
    "message/?argument=order%3D7",
    "deadletter/", "deadletter/?q=tests.", "deadletter/?q=tests.&since=1h", "deadletter/?q=Error",
    "deadletter/?task={path}", "deadletter/?cause={cause}",
)  # fmt: skip
ACTIONS = (
    "discard message/?queue=default", "discard message/?task={path}", "discard message/?q=tests.",
    "discard message/?q=tests.&state=active", "discard message/?since=7d",
    "release message/?state=locked", "run_now message/?state=not_due",
    "empty message/?queue=default", "redrive message/?queue=default", "redrive deadletter/",
    "purge deadletter/?q=tests.", "redrive message/?task={path}", "redrive message/?since=7d",
    "redrive deadletter/?cause={cause}",
)  # fmt: skip
CALLS = (
    "Status", "ListQueues", "ListSubscriptions", "Receive queue=mail", "Peek queue=default",
    "Peek queue=quiet", "Peek queue=default state=active", "Peek queue=mail from_seq={result}",
    "GetMessage queue=default seq_number={ready}", "Why queue=default seq_number={ready}",
    "Redrive queue=mail", "DiscardQueue queue=mail",
)  # fmt: skip
SUBCOMMANDS = (
    "health", "doctor --quick", "tasks", "workers", "queues", "queues default", "subscriptions",
    "schedules", "keys", "errors", "list", "list default", "list --state waiting",
    "list --search tests. --state failed", "list mail --search tests.", "list --task charge",
    "list --runs waiting", "peek default", "peek default --dead", "show {result}", "why {ready}",
    "why 999999999", "pause default", "resume default", "export default", "adopt-copy",
    "activate --queue default", "retry --task charge --limit 1", "purge default --limit 1",
    "discard --queue default --task charge", "prune --older-than 30d", "prune --limit 1",
    "empty default",
)  # fmt: skip
COMMANDS = ("check --database default", "migrate", *(f"mqlite {line}" for line in SUBCOMMANDS))
