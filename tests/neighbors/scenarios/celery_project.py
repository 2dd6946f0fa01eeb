"""django-celery-beat beside a worker, and Django's tasks beside Celery's."""

from django.urls import reverse

from django_mqlite.models import Message
from tests.neighbors.sums import tasks
from tests.support.waiting import wait_until

from .common import logged_in, wait_for_worker


def run():
    from django_celery_beat.models import IntervalSchedule, PeriodicTask  # noqa: PLC0415
    from django_celery_results.models import TaskResult  # noqa: PLC0415

    def create(name, period):
        interval = IntervalSchedule.objects.create(every=1, period=period)
        options = {"task": tasks.note.name, "args": f'["{name}"]', "interval": interval}
        return PeriodicTask.objects.create(name=name, **options)

    create("from the database", IntervalSchedule.SECONDS)
    response = logged_in().post(
        reverse("admin:django_celery_beat_periodictask_changelist"),
        {"action": "run_tasks", "_selected_action": create("by hand", IntervalSchedule.DAYS).pk},
        follow=True,
    )
    assert "1 task was successfully run" in response.text
    wait_until(lambda: "from the database" in tasks.notes(), "a tick of the database's entry")
    wait_until(lambda: tasks.notes().count("from the settings") > 2, "ticks of beat_schedule")
    wait_for_worker("celery")

    assert tasks.notes().count("by hand") == 1
    # Only django-celery-beat sets this name, so the worker has sent no tick of its own.
    senders = set(TaskResult.objects.values_list("periodic_task_name", flat=True))
    assert senders == {"by hand", "from the database", "from the settings"}


def one_task():
    tasks.note.delay("ran")
    wait_until(lambda: tasks.notes() == ["ran"], "the task")


def both_kinds():
    from tests.neighbors.sums import mixed  # noqa: PLC0415 - needs TASKS

    mixed.from_celery.delay()
    wait_for_worker()

    assert tasks.notes() == ["there and back"]
    assert set(Message.objects.values_list("queue", flat=True)) == {"default"}
