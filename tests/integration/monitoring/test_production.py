"""Real workers notice each planted problem, name its cause, alert once, and see it end."""

import json
import re
import socket
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest
from aiosmtpd.controller import Controller

from django_mqlite.models import Message
from tests.support.task_runs import TASK, json_call
from tests.support.waiting import wait_until
from tests.support.workers import ALIAS

pytestmark = [pytest.mark.rule("29.1"), pytest.mark.any_database]

TASKS = "tests.integration.monitoring.shop.tasks"
SEND_MAIL = """
from django.core.mail import send_mail
for _ in range(25):
    send_mail("Your order", "", None, ["a@example.com"])
"""


class Inbox(list):
    refusals = 0

    async def handle_DATA(self, server, session, envelope):  # noqa: N802 - aiosmtpd's name
        if self.refusals:
            self.refusals -= 1
            return "451 Try again later"
        self.append(envelope)
        return "250 OK"

    def to(self, address):
        return [mail.content.decode() for mail in self if address in mail.rcpt_tos]


class Shop:
    """The project in `shop/`, with its processes and its mail server."""

    def __init__(self, database, max_age):
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        self.database, self.inbox, self.workers = database, Inbox(), []
        self.mail_server = Controller(self.inbox, hostname="127.0.0.1", port=port)
        self.environment = {
            "DJANGO_SETTINGS_MODULE": "tests.integration.monitoring.shop.settings",
            "MQLITE_TEST_TIMEOUT": "60",
            "SHOP_FAULTS": str(database.beside),
            "SHOP_MAX_AGE": str(max_age),
            "SHOP_SMTP_PORT": str(port),
        }
        self.manage("migrate", "--verbosity=0")

    def manage(self, *command, code=0):
        process = self.database.run(*command, **self.environment)
        assert process.exit_code() == code, process.output
        return process.output

    def health(self, code):
        output = self.manage("mqlite", "health", "--json", code=code)
        return json.loads(output[output.index("{") :])["details"]

    def start(self, *arguments):
        self.workers.append(self.database.start(*arguments, **self.environment))
        return self.workers[-1].wait_ready()

    def call(self, task, *args, queue="default", count=1):
        options = {"content_type": TASK, "subject": f"{TASKS}.{task}"}
        for _ in range(count):
            self.database.enqueue(queue, json_call(*args), **options)

    def plant(self, fault):
        self.database.beside.joinpath(fault).touch()

    def mend(self, fault):
        self.database.beside.joinpath(fault).unlink(missing_ok=True)

    def signals(self, kind):
        file = self.database.beside / "signals"
        return sorted(re.findall(f"{kind} (.*)\n", file.read_text() if file.exists() else ""))

    def logged(self, pattern):
        return [line for worker in self.workers for line in re.findall(pattern, worker.output)]


@pytest.fixture
def open_shop(database):
    shops = []
    yield lambda max_age: shops.append(Shop(database, max_age)) or shops[-1]
    for shop in shops:
        # If a client connects while aiosmtpd stops, a socket leaks, and a later test fails.
        for worker in shop.workers:
            worker.kill()
        if shop.mail_server.server:
            shop.mail_server.stop()
        shop.mail_server.loop.close()


def block_group(shop):
    for _ in range(2):
        shop.database.enqueue("groups", group_id="customer-7")


def activate_head(shop):
    messages = Message.objects.db_manager(ALIAS)
    messages.activate(messages.get(state="deferred").pk)


class Fault(NamedTuple):
    """A way in which work stops. `name` is also the file that keeps a task from working."""

    name: str
    key: str
    code: str
    cause: str
    next_step: str
    plant: Callable = lambda shop: None
    mend: Callable = lambda shop: None


FAULTS = [
    Fault("no worker", "queue nobody", "unserved", "no live worker serves it", "--queues",
          lambda shop: shop.call("confirm", queue="nobody")),
    Fault("missing package", "broken_code", "broken_code",
          "No module named 'missing_package'. These schedules do not run: report", "restart"),
    Fault("closed port", "task mqlite-mail mail", "task_fails",
          "Sending mail .* ConnectionRefusedError", "Check the mail server",
          lambda shop: shop.manage("shell", "-c", SEND_MAIL),
          lambda shop: shop.mail_server.start()),
    Fault("charge", f"task default {TASKS}.charge", "task_fails", "charge .* ConnectionError",
          "mqlite show", lambda shop: shop.call("charge", count=3)),
    Fault("hooks", "task hooks ", "task_fails", "handler of queue hooks .* ConnectionError",
          "mqlite show", lambda shop: shop.database.enqueue_many("hooks", 3)),
    Fault("resize", f"task crashes {TASKS}.resize", "crashing", "kills its worker.*exit code 9",
          "mqlite workers", lambda shop: shop.call("resize", queue="crashes")),
    Fault("old code", f"task default {TASKS}.invoice", "unknown_task", "invoice .* lacks it",
          "Restart the workers", lambda shop: shop.call("invoice")),
    Fault("slots", "queue slots", "late", "slots of its workers .* busy. Task .*export",
          "mqlite why", lambda shop: shop.call("export", "slots", queue="slots", count=2)),
    Fault("limited", "queue limited", "late", "max_in_flight .* busy. Task .*export", "mqlite why",
          lambda shop: shop.call("export", "limited", queue="limited", count=2)),
    Fault("group", "queue groups", "stuck", "waiting to be activated", "activate it",
          block_group, activate_head),
    Fault("sync", f"task default {TASKS}.sync", "task_fails", "Schedule sync .* ConnectionError",
          "mqlite show"),
    Fault("import", "schedule import", "skipping", r"skipped its ticks .* #\d+ has not ended",
          "mqlite why"),
    Fault("expiry", "schedule heartbeat", "skipping", "its ticks expire in queue ticks",
          "Add a worker"),
]  # fmt: skip


def test_each_planted_problem_is_named_alerted_once_and_cleared(open_shop):
    shop, keys = open_shop(max_age=4), sorted(fault.key for fault in FAULTS)
    shop.manage("runreaper", "--once")  # an earlier deployment has stored the schedules
    for fault in FAULTS:
        shop.plant(fault.name)
    shop.start("--exclude=crashes,slots,nobody,ticks")
    shop.start("--queues=crashes", "--pool=processes", "--processes=1")
    shop.start("--queues=slots", "--threads=1")
    for fault in FAULTS:
        fault.plant(shop)

    wait_until(lambda: {*keys} <= {*shop.signals("began")}, "an alert for each problem")
    found = shop.health(code=1)
    for fault in FAULTS:
        named = [p for p in found if p["code"] == fault.code and re.search(fault.cause, p["text"])]
        assert len(named) == 1, f"{fault.name} in {found}"
        assert fault.next_step in named[0]["advice"], fault.name
    assert len(found) == len(FAULTS), found

    for fault in FAULTS:
        shop.mend(fault.name)
        fault.mend(shop)
    shop.start()
    for worker in shop.workers[:-1]:
        worker.terminate()
    assert [worker.exit_code() for worker in shop.workers[:-1]] == [0, 0, 0]
    Message.objects.using(ALIAS).filter(state="scheduled").activate()

    wait_until(lambda: {*keys} <= {*shop.signals("ended")}, "the end of each problem")
    assert shop.health(code=0) == []
    assert shop.signals("began") == shop.signals("ended") == keys
    errors = shop.logged(r"ERROR problem (\w+) has begun")
    assert len(errors) >= 10  # if one check finds more than ten, the others are warnings
    began = sorted(errors + shop.logged(r"WARNING problem (\w+) has begun"))
    assert began == sorted(shop.logged(r"INFO problem (\w+) has ended"))
    assert began == sorted(fault.code for fault in FAULTS)
    wait_until(lambda: len(shop.inbox.to("a@example.com")) == 25, "the mail")


def test_busy_shop_raises_nothing_until_its_worker_is_gone(open_shop):
    shop = open_shop(max_age=4)
    shop.mail_server.start()
    old = shop.start()
    with shop.database.transaction():
        shop.call("confirm", queue="paced", count=200)
    shop.call("flaky", 1_000)  # it never succeeds

    def sell(seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            shop.call("confirm", count=5)
            for failures in (0, 1, 2):
                shop.call("flaky", failures)
            time.sleep(0.1)

    sell(4)
    shop.start("--exclude=nobody")
    old.terminate()
    sell(4)

    assert shop.health(code=0) == []
    assert Message.objects.using(ALIAS).filter(queue="paced", state="active").exists()
    assert (shop.signals("began"), shop.logged("ERROR.*"), shop.inbox) == ([], [], [])

    assert old.exit_code() == 0
    shop.call("confirm", queue="nobody")
    (mail,) = wait_until(lambda: shop.inbox.to("ops@example.com"), "a mail to the admins")
    assert "problem unserved has begun: nobody" in mail
    assert "Queue nobody has work that is due" in mail
