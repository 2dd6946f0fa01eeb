"""The tasks, handlers and schedules of the shop."""

import os
import time
from pathlib import Path

from django.dispatch import receiver
from django.tasks import signals

from django_mqlite import Reject, handler, periodic, task
from django_mqlite.signals import problem_began, problem_ended


def is_planted(fault):
    return Path(os.environ["SHOP_FAULTS"], fault).exists()


def fail_if(fault):
    if is_planted(fault):
        raise ConnectionError("the service is down")


def hang_if(fault):
    while is_planted(fault):
        time.sleep(0.05)


@task
def confirm(): ...


@task
def charge():
    fail_if("charge")


@task(max_attempts=1)
def read_upload():
    fail_if("storage")
    raise Reject("InvalidFile")


@task(takes_context=True)
def flaky(context, failures):
    if context.attempt <= failures:
        raise TimeoutError


@task(queue_name="crashes")
def resize():
    if is_planted("resize"):
        os._exit(9)


@task
def export(fault):
    hang_if(fault)


if not is_planted("old code"):

    @task
    def invoice(): ...


@periodic(name="sync", every=1)
@task(max_attempts=1)
def sync():
    fail_if("sync")


@periodic(name="import", every=1, overlap="skip")
@task
def import_prices():
    hang_if("import")


@periodic(name="heartbeat", every=1)
@task(queue_name="ticks", ttl=0.5)
def heartbeat(): ...


@handler("hooks")
def call_hook(message):
    fail_if("hooks")


@handler("groups")
def apply_event(message):
    if is_planted("group"):
        message.defer()


@receiver((problem_began, problem_ended))
def record_signal(sender, *, signal, using, problem, **facts):
    with Path(os.environ["SHOP_FAULTS"], "signals").open("a") as file:
        file.write(f"{'began' if signal is problem_began else 'ended'} {problem.key}\n")


if is_planted("receiver"):

    @receiver(signals.task_finished)
    def notify_chat(sender, **facts):
        hang_if("receiver")
