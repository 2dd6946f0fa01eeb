"""Print the id of each delivered message."""

import os

from django_mqlite import handler

QUEUES = ("jobs", "groups", "strict", "once", "paused", "everything", "paid", "tagged", "limited")
QUEUES += ("customers",)


def report(message):
    os.write(1, f"handled #{message.pk}\n".encode())


for queue in QUEUES:
    handler(queue)(report)
