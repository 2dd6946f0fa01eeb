"""Migrate a new database, and store one of everything in it with the release that is imported.

The clock stands at the beginning of 2026. Each message that a test looks for has its name as the
correlation id.
"""

import multiprocessing
import os
import signal
import socket
import sys
from datetime import UTC, datetime
from pathlib import Path

import django
from django.conf import settings
from django.core.mail import EmailMessage, EmailMultiAlternatives
from django.core.management import call_command
from django.db import connection
from django.test import override_settings

socket.gethostname = lambda: "example"
settings.MQLITE.pop("TASK_MODULES", None)  # or the task would have its new name from the start
django.setup()

from django_mqlite import enqueue, models, publish  # noqa: E402
from django_mqlite.models import DeadLetter, Message, Queue, Subscription  # noqa: E402
from django_mqlite.testing import FakeClock  # noqa: E402
from tests.releases.project import tasks  # noqa: E402

TASK = "application/vnd.django-mqlite.task+json"


def claimed(queue, name, **options):
    """Enqueue a message into a queue that has nothing else to claim, and claim it."""
    enqueue(queue, name, correlation_id=name, **options)
    (message,) = Message.objects.claim(queue, worker="by hand", attempt_id=name)
    assert message.correlation_id == name
    return message


def run_tasks():
    tasks.add.using(message_id="successful").enqueue(1, second=2)
    tasks.fail.using(message_id="failed", max_attempts=1).enqueue()
    tasks.return_an_object.using(message_id="refused").enqueue()
    call = {"args": [], "kwargs": {}}
    options = {"content_type": TASK, "subject": "removed.task", "max_attempts": 1}
    unknown = enqueue("default", call, message_id="unknown", **options)
    with connection.cursor() as cursor:  # workers first postpone an unknown task
        cursor.execute(
            "UPDATE mqlite_messages SET uncounted_retries = 99 WHERE id = %s", [unknown.pk]
        )
    enqueue("once", {"order": 1}, correlation_id="gone")
    enqueue("once", {"order": 2}, correlation_id="gone with id", message_id="order-2")
    call_command("runworker", "--burst", "--threads=1", "--queues=default,once")
    tasks.add.using(message_id="ready", max_attempts=3, backoff=5).enqueue(3, 4)


def fill_states():
    claimed("jobs", "completed").complete()
    claimed("jobs", "abandoned").abandon(delay=60, error=OSError("no route"))
    claimed("jobs", "rejected").reject("Broken", "on purpose")
    claimed("jobs", "deferred").defer()
    claimed("jobs", "locked")
    enqueue("jobs", None, correlation_id="scheduled", delay=600)
    enqueue("jobs", None, correlation_id="expiring", ttl=600)
    enqueue("jobs", b"\x00\xff", correlation_id="bytes", priority=-5, content_type="image/png")
    enqueue(
        "jobs",
        {"text": "it's “quoted”;\n-- 100%s \\ ✓"},
        correlation_id="every option",
        message_id="m-1",
        reply_to="replies",
        subject="order.paid",
        properties={"tenant": "é"},
        priority=5,
        max_attempts=3,
    )


def fill_lines():
    """Leave a head that is locked, with an earlier message redriven behind it, and other lines."""
    first = claimed("groups", "redriven", group_id="a")
    first.reject("Broken")
    claimed("groups", "locked head", group_id="a")
    DeadLetter.objects.redrive([first.pk])
    for group in "abab":
        enqueue("groups", group, group_id=group)
    for number in range(3):
        enqueue("strict", number)


def fill_queues_and_topics():
    options = {"lock_duration": 7, "max_attempts": 2, "backoff_max": 9, "failed_max_count": None}
    Queue.objects.create_queue("paused", fail_on_expire=False, **options).pause()
    enqueue("paused", None)
    Subscription.objects.subscribe("orders", "everything")
    Subscription.objects.subscribe("orders", "paid", filter='subject == "order.paid"')
    publish("orders", 1, subject="order.paid")
    enqueue("once", {"order": 3}, correlation_id="waiting")


def fill_keys_and_limits():
    models.AccessKey.objects.create_key("partner", send=["jobs"])
    models.Schedule.objects.pause("hourly")
    Queue.objects.create_queue("limited", max_in_flight=2, rate="100/min")
    claimed("limited", "progress", unique_key="report").set_progress(0.5, "half")
    enqueue("limited", "deleted", correlation_id="deleted")
    Message.objects.claim_and_delete("limited", attempt_id="deleted")


def fill_limit_keys():
    Queue.objects.create_queue("customers", fair=True, max_in_flight_per_key=1)
    claimed("customers", "slot", limit_key="a")
    for name in ("a1", "a2", "b1", "b2"):
        enqueue("customers", name, limit_key=name[0])
    enqueue("customers", "debounced", unique_key="index", debounce=60, debounce_max=600)


def fill_optional_apps():
    """Leave two runs that wait, and a batch and a chord with one of two members finished."""
    from celery import chord  # noqa: PLC0415

    from django_mqlite.workflows import Call, batch  # noqa: PLC0415
    from tests.releases.project.canvas import collect, double  # noqa: PLC0415
    from tests.releases.project.flows import order, report  # noqa: PLC0415

    for name, ending in (("waiting", "wait"), ("sleeping", "sleep")):
        order.using(queue_name="flows", message_id=name).enqueue(name, ending)
    add = tasks.add.using(queue_name="flows")
    later = add.using(run_after=datetime(2026, 1, 1, 1, tzinfo=UTC))
    callback = Call(report.using(queue_name="flows", message_id="batch"))
    batch([Call(add, 1, 2), Call(later, 3, 4)], then=callback)
    chord([double.s(1), double.s(2).set(countdown=3_600)])(collect.s())
    call_command("runworker", "--burst", "--threads=1", "--queues=flows,celery")


def fill_mail():
    """Leave a mail that waits for its first attempt, and one that waits for a retry."""
    from django_mqlite.mail import EmailBackend  # noqa: PLC0415

    retried = EmailMessage("Again", "Second attempt", "shop@example.com", ["eve@example.com"])
    invoice = EmailMultiAlternatives(
        "Invoice “é”",
        "Plain ✓",
        "Shop <shop@example.com>",
        ["ann@example.com"],
        bcc=["bob@example.com"],
        headers={"X-Order": "7"},
        alternatives=[("<p>HTML ✓</p>", "text/html")],
        attachments=[("invoice.pdf", b"%PDF\x00\xff", "application/pdf")],
    )
    EmailBackend().send_messages([retried, invoice])
    (attempt,) = Message.objects.claim("mqlite-mail")
    attempt.abandon(delay=60, error=ConnectionRefusedError("no server"))


def fill_restart_and_chain():
    """Leave a run that waits in its second round, and a chain with one of three tasks finished."""
    from django_mqlite.workflows import send  # noqa: PLC0415
    from tests.releases.project.canvas import double  # noqa: PLC0415
    from tests.releases.project.flows import bill  # noqa: PLC0415

    bill.using(queue_name="later", message_id="restarted").enqueue(1, [])
    send("restarted", "paid", "January")
    first, second, third = (double.s(*args).set(queue="later") for args in ([10], [], []))
    (first | second.set(countdown=3_600) | third).apply_async()
    call_command("runworker", "--burst", "--threads=1", "--queues=later")


def fill_renamed_task():
    """Leave a call from before the task was renamed, and one from after."""
    sys.path.append(str(Path(__file__).parent))  # workers cannot import the module by this name
    from before_rename import greet  # noqa: PLC0415

    greet.using(message_id="old name").enqueue("Ann")

    from tests.releases.project.renamed import welcome  # noqa: PLC0415

    welcome.using(message_id="new name").enqueue("Bob")


def run_until_killed(*options):
    """Run a worker in a copy of this process, which has the same clock."""
    from tests.releases.project import parcels  # noqa: PLC0415

    parcels.IS_FATAL = True
    connection.close()
    arguments = ("runworker", "--burst", "--queues=parcels", *options)
    worker = multiprocessing.get_context("fork").Process(target=call_command, args=arguments)
    worker.start()
    worker.join()
    assert worker.exitcode == -signal.SIGKILL


def fill_doubt_and_alert():
    """Leave a run that has been in doubt for five minutes, and whose problem has been announced."""
    from django_mqlite.signals import problem_began  # noqa: PLC0415
    from tests.releases.project.parcels import deliver  # noqa: PLC0415

    def stop(problem, **_):
        if problem.code == "in_doubt":
            os.kill(os.getpid(), signal.SIGTERM)

    with FakeClock(datetime(2025, 12, 31, 23, 55, tzinfo=UTC)):
        deliver.using(message_id="in doubt").enqueue()
        run_until_killed()
        call_command("runworker", "--burst", "--queues=parcels")
    problem_began.connect(stop)
    call_command("runworker", "--no-reaper", "--queues=parcels")


class BusyMailbox:
    """A handler of aiosmtpd that accepts every recipient but Zoe and those of another domain."""

    async def handle_RCPT(self, server, session, envelope, address, options):  # noqa: N802
        if address.startswith("zoe@"):
            return "450 4.2.1 The mailbox is busy"
        if not address.endswith("@example.com"):
            return "550 5.7.1 Relaying denied"
        envelope.rcpt_tos.append(address)
        return "250 OK"


def send_by_smtp(queue, *mails):
    """Enqueue the mails, and let a worker try to send them to a BusyMailbox."""
    from aiosmtpd.controller import Controller  # noqa: PLC0415

    from django_mqlite.mail import EmailBackend  # noqa: PLC0415

    EmailBackend(mqlite_queue=queue).send_messages(mails)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    server = Controller(BusyMailbox(), hostname="127.0.0.1", port=port)
    server.start()
    smtp = settings.MQLITE | {"MAIL_BACKEND": "django.core.mail.backends.smtp.EmailBackend"}
    with override_settings(MQLITE=smtp, EMAIL_HOST="127.0.0.1", EMAIL_PORT=port):
        call_command("runworker", "--burst", "--threads=1", f"--queues={queue}")
    server.stop()


def fill_remaining_recipients():
    """Leave the record of a mail that was sent to Ann, and its copy for Zoe, which is retrying."""
    to = ["ann@example.com", "zoe@example.com"]
    send_by_smtp("mqlite-mail-news", EmailMessage("News", "Plain ✓", "shop@example.com", to))


def fill_kept_mail():
    """Leave two mails that were refused, and kept because the account may be at fault."""
    to = ["ann@example.org", "bob@example.org"]
    mails = [EmailMessage("Kept", "Plain", "shop@example.com", [address]) for address in to]
    send_by_smtp("mqlite-mail-kept", *mails)


def fill_run_without_compensation():
    """Leave a run with `compensates=False` that waits for the second of two children."""
    from tests.releases.project.flows import read  # noqa: PLC0415

    read.using(queue_name="pages", message_id="reading").enqueue()
    call_command("runworker", "--burst", "--threads=1", "--queues=pages")


def fill_schedule_and_attempt():
    """Leave a paused schedule with a limit of attempts, and a deleted message with a limit key."""
    models.Schedule.objects.create_schedule("digest", every=60, queue="ticks", max_attempts=3)
    models.Schedule.objects.pause("digest")
    Queue.objects.create_queue("taken", fair=True)
    enqueue("taken", "taken", limit_key="a")
    Message.objects.claim_and_delete("taken", attempt_id="taken")


def fill_pickle_and_key():
    """Leave a pickled Celery task, and a unique call of a task with another decorator."""
    from tests.releases.project.canvas import double  # noqa: PLC0415
    from tests.releases.project.reports import summarize  # noqa: PLC0415

    double.apply_async([(1, 2)], queue="reports", serializer="pickle")
    summarize.using(message_id="unique").enqueue(month="May")


def fill_call_without_timeout():
    """Leave a call that is exempt from every timeout."""
    from tests.releases.project.reports import summarize  # noqa: PLC0415

    summarize.using(message_id="no timeout", timeout=False).enqueue("July")


def fill_accounts():
    """Leave the framework's errors, a requested retry, a step with types and a task's own key."""
    from tests.releases.project import accounts  # noqa: PLC0415

    for name in ("ask_again", "read_missing_result", "use_invalid_priority", "close"):
        getattr(accounts, name).using(message_id=name).enqueue()
    call_command("runworker", "--burst", "--threads=1", "--queues=accounts")
    accounts.synchronize.using(message_id="own key", correlation_id="customer-7").enqueue(7)


def fill_hold():
    """Leave the hold of a discarded call, its follower, and the dead worker's registration."""
    from tests.releases.project.parcels import print_label  # noqa: PLC0415

    for name in ("discarded", "follower"):
        print_label.using(message_id=name).enqueue(name)
    run_until_killed("--threads=2")


with FakeClock():
    call_command("migrate", verbosity=0)
    run_tasks()
    fill_states()
    fill_lines()
    fill_queues_and_topics()
    fill_keys_and_limits()
    fill_limit_keys()
    fill_optional_apps()
    fill_mail()
    fill_restart_and_chain()
    fill_renamed_task()
    fill_pickle_and_key()
    fill_call_without_timeout()
    fill_run_without_compensation()
    fill_schedule_and_attempt()
    fill_accounts()
    fill_doubt_and_alert()
    fill_remaining_recipients()
    fill_kept_mail()
    fill_hold()  # last, because any later worker would end the hold
    last = enqueue("jobs", "the highest id, which must not be given out again", delay=60)
    assert Message.objects.cancel(last.pk)
