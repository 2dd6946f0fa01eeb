"""Print the id of each delivered message."""

import os

from django_mqlite import handler
from django_mqlite.worker.upkeep.late_leases import START_GRACE

QUEUES = ("jobs", "groups", "strict", "once", "paused", "everything", "paid", "tagged", "limited")
QUEUES += ("customers",)


def report(message):
    os.write(1, f"handled #{message.pk}\n".encode())


for queue in QUEUES:
    handler(queue)(report)


# The workers that hold a dump's leases are gone, so the reaper need not wait for them.
START_GRACE.update(sqlite=0.5, postgresql=0.5)
