"""The job as a handler of messages."""

from starts import record_start

from django_mqlite import handler


@handler("noop")
def noop(message):
    record_start()
