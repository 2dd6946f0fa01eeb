"""The timeline of a run in a browser."""

import pytest
from django.utils import timezone

from django_mqlite.message import TASK
from django_mqlite.message.task_properties import WORKFLOW_ROLE
from django_mqlite.workflows.models import Step
from tests.support.task_runs import json_call

from .site import ALIAS
from .test_accessibility import serious_faults
from .test_admin import MESSAGES

pytestmark = pytest.mark.xdist_group("browser")


def test_phone_shows_the_progress_of_a_run_and_sends_its_event(page, site, log_in):
    log_in(site.make_superuser())
    run = site.enqueue(json_call(1), content_type=TASK, properties={WORKFLOW_ROLE: "run"})
    steps = [
        Step(name="load", kind="gather", state="failed", ordinal=1),
        Step(name="load", kind="child", state="done", position=1, child=-1),
        Step(name="load", kind="child", state="failed", position=2, child=-2, value="{}"),
        Step(name="packed", kind="wait", state="open", ordinal=2),
    ]
    for step in steps:
        step.run, step.started_at = run.pk, timezone.now()
    Step.objects.using(ALIAS).bulk_create(steps)
    page.set_viewport_size({"width": 390, "height": 844})
    page.emulate_media(color_scheme="dark")

    assert serious_faults(page, f"{site.url}{MESSAGES}{run.pk}/change/") == []
    bar, done = (
        page.locator(f".mqlite-progress{part}").bounding_box() for part in ("", " .is-fine")
    )
    assert (done["width"], bar["height"]) == (pytest.approx(bar["width"] / 2, abs=1), 8)
    assert page.evaluate("document.documentElement.scrollWidth") == 390

    page.get_by_role("link", name="Send an event").click()
    page.get_by_label("Value").fill('"parcel-7"')
    page.get_by_role("button", name="Send").click()

    page.locator("li.is-fine", has_text="packed").get_by_text("parcel-7").wait_for()
