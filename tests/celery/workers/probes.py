"""Receivers, bootsteps and tasks that show how `celery worker` runs the project."""

import os
import threading
import time

from celery import bootsteps, signals
from celery.exceptions import SoftTimeLimitExceeded
from celery.worker.control import control_command

from .project import app, note, task

SIGNALS = (
    *("celeryd_init", "worker_init", "after_setup_logger", "celeryd_after_setup", "worker_ready"),
    *("worker_shutting_down", "worker_shutdown", "worker_process_init", "heartbeat_sent"),
    "worker_before_create_process",
)

received = []


def receive(signal, **_):
    received.append(signal.name)
    note(signal.name)


for name in SIGNALS:
    getattr(signals, name).connect(receive)


@signals.beat_init.connect
def watch_beat(**_):
    signals.after_task_publish.connect(note_publishing)


def note_publishing(headers, **_):
    note(f"beat has published {headers['id']}")


class Probe(bootsteps.StartStopStep):
    requires = ("celery.worker.consumer.connection:Connection",)

    def start(self, parent):
        parent.timer.call_after(0, note, ("alive",))

    def stop(self, parent):
        note("stopped")


class Plain(bootsteps.Step):
    def __init__(self, parent, **options):
        signals.task_prerun.connect(self.receive)

    def receive(self, task, **_):
        note(f"before {task.name}")


app.steps["consumer"].add(Probe)
app.steps["worker"].add(Plain)


@control_command()
def refresh(state, head):
    note(f"refresh {head}")


@task(bind=True)
def where(self):
    print("printed by a task")
    return {
        "pid": os.getpid(),
        "node": self.request.hostname,
        "is_main": threading.current_thread() is threading.main_thread(),
        "signals": received,
    }


@task
def sleep():
    try:
        time.sleep(600)
    except SoftTimeLimitExceeded:
        return "interrupted"
