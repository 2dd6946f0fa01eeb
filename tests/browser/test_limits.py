"""An operator pauses a key and gives it its own limits, on a desktop and on a phone."""

import pytest

from django_mqlite.models import Queue

from .site import ALIAS, QUEUE
from .test_accessibility import serious_faults
from .test_admin import OVERVIEW

pytestmark = pytest.mark.xdist_group("browser")

KEY = "customer-7"


@pytest.fixture
def queues(site):
    queues = Queue.objects.db_manager(ALIAS)
    yield queues
    queues.configure_key(QUEUE, KEY, max_in_flight=None, rate=None)
    queues.named(QUEUE).resume(key=KEY)


@pytest.mark.parametrize("width", [1280, pytest.param(390, marks=pytest.mark.exhaustive)])
def test_key_is_limited_paused_and_resumed(page, site, log_in, queues, width):
    log_in(site.make_superuser())
    page.set_viewport_size({"width": width, "height": 900})
    page.goto(address := f"{site.url}{OVERVIEW}{QUEUE}/change/")

    page.get_by_role("link", name="Set the limits of a key").click()
    page.get_by_label("Limit key").fill(KEY)
    page.get_by_label("Rate:", exact=True).fill("9/s, 100/min")
    page.get_by_role("button", name="Save").click()
    site.enqueue(limit_key=KEY)
    page.get_by_role("link", name="Add a pause").click()
    page.get_by_label("Applies to").select_option("key")
    page.get_by_label("Key or group").fill(KEY)
    page.get_by_label("Until").fill("1h")
    page.get_by_role("button", name="Pause").click()
    page.wait_for_url(address)

    state = queues.key_state(QUEUE, KEY)
    assert (str(state.own.rates), len(state.pauses)) == ("9/s, 100/min", 1)
    assert serious_faults(page, address) == []
    assert page.evaluate("document.documentElement.scrollWidth") <= width
    page.get_by_role("button", name=f"Resume key {KEY}").click()
    page.get_by_text(f"Resumed: key {KEY}.").wait_for()
    assert queues.named(QUEUE).pauses() == []
