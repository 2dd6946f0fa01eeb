"""The pages of tasks in a browser, on a site that does not have the tasks' code."""

from random import Random

import pytest

from django_mqlite import timing
from django_mqlite.message import TASK
from django_mqlite.models import Task
from django_mqlite.monitoring.statistics.task_counter import TaskCounter
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.types import Completion
from tests.support.task_runs import PLANTED, SIX_TASKS, json_call, write

from .site import ALIAS, QUEUE
from .test_accessibility import serious_faults
from .test_admin import OVERVIEW

pytestmark = pytest.mark.xdist_group("browser")

TASKS = "/admin/django_mqlite/task/"
PAGE = f"{TASKS}{PLANTED}/change/"


@pytest.fixture(autouse=True)
def shop(site, log_in):
    """A day of six tasks, of which one has been slow and failing for 20 minutes."""
    log_in(site.make_superuser())
    random, counter, now = Random(1), TaskCounter(), timing.now_ms()

    def count(task, ago, usual_ms, *, id=0, failed=False):
        waited, ran = (round(ms * random.lognormvariate(0, 0.4)) for ms in (12, usual_ms))
        counter.add(
            task, QUEUE, (now - ago, id, "scheduled" if failed else "completed", waited, ran)
        )

    for task, usual_ms in zip(SIX_TASKS, (240, 35, 60, 1_400, 9_000, 2), strict=True):
        for ago in sorted(random.sample(range(60_000, 86_400_000), random.randint(300, 3_000)))[
            ::-1
        ]:
            if task != PLANTED or ago > 1_200_000:
                count(task, ago, usual_ms)
    for n in range(40):
        count(PLANTED, (40 - n) * 30_000, 2_400, id=settled(site, n), failed=n % 10 in (1, 4, 8))
    write(counter, using=ALIAS)
    yield
    Task.objects.using(ALIAS).delete()


def settled(site, n):
    body = json_call(4_700 + n, size="large")
    site.enqueue(body, content_type=TASK, subject=PLANTED, group_id=f"image-{n}")
    message = site.claim(worker="web-1:4711")
    if n % 10 in (1, 4, 8):
        message.abandon(delay=3_600, error=TimeoutError("the image service did not answer"))
    else:
        settle_message(ALIAS, message, Completion(retain_ms=3_600_000))
    return message.pk


def test_slow_task_is_one_click_from_the_overview(page, site):
    page.goto(site.url + OVERVIEW)

    row = page.get_by_role("listitem").filter(has_text=f"{PLANTED}: median run time rose")
    row.get_by_role("link").click()

    page.get_by_role("img", name="Run time").wait_for()
    assert "did not answer" in page.get_by_role("region", name="Last error").inner_text()
    assert "4739, size='large'" in page.get_by_role("region", name="Recent attempts").inner_text()
    assert serious_faults(page, page.url) == []


@pytest.mark.exhaustive
@pytest.mark.parametrize(("width", "scheme"), [(390, "light"), (1280, "dark")])
def test_pages_fit_and_have_no_serious_fault(page, site, width, scheme):
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 844})

    for address in (OVERVIEW, TASKS, PAGE):
        assert serious_faults(page, site.url + address) == []
        assert page.evaluate("document.documentElement.scrollWidth") <= width


@pytest.mark.exhaustive
@pytest.mark.parametrize("theme", ["unfold", "jazzmin"])
def test_pages_work_under_a_theme(page, site, theme):
    page.goto(site.themed(theme) + TASKS)

    page.get_by_role("link", name=PLANTED).click()

    assert page.get_by_role("img", name="Run time").bounding_box()["width"] > 300
    assert page.get_by_role("heading", name=PLANTED).is_visible()
