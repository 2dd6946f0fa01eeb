"""The workflows of the measured workers."""

from datetime import timedelta

from django_mqlite.workflows import Flow, workflow


@workflow
def sleeps(flow: Flow) -> None:
    flow.sleep("pause", timedelta(days=7))


@workflow
def waits(flow: Flow) -> object:
    return flow.wait("event")


@workflow
def loops(flow: Flow, rounds: int) -> None:
    for number in range(rounds):
        flow.step(f"work-{number}", int, number)
        flow.sleep(f"pause-{number}", 1)


@workflow
def restarts(flow: Flow, rounds: int) -> object:
    flow.step("work", int, rounds)
    flow.sleep("pause", 1)
    return flow.restart(rounds - 1) if rounds > 1 else None
