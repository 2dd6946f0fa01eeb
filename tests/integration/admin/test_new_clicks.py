"""A page that stays open sends the same values for a new click as for a repeated one."""

import pytest
from django.contrib import messages
from django.urls import reverse

from django_mqlite.admin.submissions import CLICK
from django_mqlite.models import Message, Queue, Schedule

from .forms import Page, form_with
from .pages import QUEUES, words_of

SCHEDULES = reverse("admin:django_mqlite_schedule_changelist")
ONCE = "It took effect once"


@pytest.fixture
def pause(admin_client, queue, clock):
    """The form of the overview, as a function that sends it and returns the next page."""
    (form,) = Page(admin_client.get(QUEUES)).forms
    return lambda **button: admin_client.post(QUEUES, form.fields | button, follow=True)


def is_paused():
    return Queue.objects.get().paused


def test_pause_and_resume_alternate_on_a_page_without_scripts(pause):
    for action in ("pause", "resume") * 3:
        first, second = (words_of(pause(**{action: "jobs"})) for _click in range(2))

        assert is_paused() is (action == "pause")
        assert (ONCE in first, ONCE in second) == (False, True)


def test_new_click_pauses_a_queue_that_a_command_has_resumed(pause, queue):
    pause(pause="jobs", **{CLICK: "1"})
    queue.resume()

    assert ONCE not in words_of(pause(pause="jobs", **{CLICK: "2"}))
    assert is_paused()


def test_resent_click_stays_a_repeat_after_another_change(admin_client, pause):
    Schedule.objects.create_schedule("s", every=60, queue="jobs")
    form = form_with("schedule", admin_client.get(SCHEDULES)) | {"action": "run", CLICK: "1"}
    admin_client.post(SCHEDULES, form)
    pause(pause="jobs")

    admin_client.post(SCHEDULES, form)

    assert Message.objects.count() == 1


def test_late_repeat_does_not_report_the_old_result_as_new(pause, queue, clock):
    pause(pause="jobs")
    queue.resume()
    clock.advance(120)

    (note,) = pause(pause="jobs").context["messages"]

    assert (note.level, is_paused()) == (messages.WARNING, False)
    assert note.message == (
        "Nothing was changed, because this form was already submitted 2 min ago. "
        "Its result at that time: Queue jobs paused."
    )
