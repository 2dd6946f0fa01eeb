"""The workflows of the measured workers."""

from datetime import timedelta

from django_mqlite.workflows import Flow, workflow


@workflow
def sleeps(flow: Flow) -> None:
    flow.sleep("pause", timedelta(days=7))


@workflow
def waits(flow: Flow) -> object:
    return flow.wait("event")
