"""Work that kills its worker if fill.py runs it, and otherwise only prints its name."""

import os
import signal

from django_mqlite import task
from django_mqlite.models import Message
from django_mqlite.workflows import workflow
from tests.releases.project.flows import note
from tests.support.waiting import wait_until

IS_FATAL = False


def die():
    os.kill(os.getpid(), signal.SIGKILL)


def ship():
    note("ship")
    if IS_FATAL:
        die()


@workflow(queue_name="parcels", max_attempts=1, group_id="deliver")
def deliver(flow):
    return [flow.step("pack", note, "pack"), flow.step("ship", ship)]


@task(queue_name="parcels", group_id="labels")
def print_label(name):
    """If fatal, discard this call, and kill the worker once it has postponed the next one."""
    note(f"label {name}")
    if IS_FATAL:
        follower = Message.objects.filter(message_id="follower", state="scheduled")
        assert Message.objects.discard(Message.objects.get(message_id="discarded").pk)
        wait_until(follower.exists, "the claim of the follower to be undone")
        die()
    return name
