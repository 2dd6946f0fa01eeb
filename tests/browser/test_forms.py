"""Forms in a browser: clicks on a page that stays open, and the Enter key."""

import pytest

from django_mqlite.models import Queue, Subscription

from .site import ALIAS, QUEUE
from .test_accessibility import APP
from .test_admin import OVERVIEW, boss, messages_of, pass_time  # noqa: F401 - a fixture

pytestmark = [pytest.mark.xdist_group("browser"), pytest.mark.usefixtures("boss")]


def keep_open(page):
    """Answer each form with 204, so that its page stays; return a function that clicks."""

    def send(route):
        if route.request.method != "POST":
            return route.fallback()
        route.fetch(max_redirects=0)
        return route.fulfill(status=204)

    def click(name):
        with page.expect_response(lambda response: response.status == 204):
            page.get_by_role("button", name=name).click(no_wait_after=True)

    page.route(page.url, send)
    return click


def test_refreshed_overview_pauses_a_queue_again(page, site, stopped_clock):
    queues = Queue.objects.db_manager(ALIAS)
    page.goto(site.url + OVERVIEW)
    click = keep_open(page)

    for _ in range(2):
        click(f"Pause {QUEUE}")
        assert queues.named(QUEUE).resume()
        button = page.get_by_role("button", name=f"Pause {QUEUE}").element_handle()
        pass_time(page, 3)
        button.wait_for_element_state("hidden")


def test_restored_page_runs_a_schedule_again(page, site):
    page.goto(f"{site.url}{APP}schedule/")
    click = keep_open(page)

    for _ in range(2):
        click("Run now nightly-report")
        click("Run now nightly-report")
        assert site.count("active") == 1
        site.clear()
        page.evaluate("dispatchEvent(new PageTransitionEvent('pageshow', {persisted: true}))")


def test_click_that_opens_a_tab_is_not_repeated_by_the_next(page, site):
    page.goto(f"{site.url}{APP}schedule/")

    for _ in range(2):
        with page.context.expect_page() as opened:
            page.get_by_role("button", name="Run now nightly-report").click(modifiers=["Shift"])
        with opened.value as tab:
            assert "enqueued for schedule" in messages_of(tab)
        assert site.count("active") == 1
        site.clear()


def test_enter_saves_a_subscription(page, site):
    page.goto(f"{site.url}{APP}subscription/add/")
    page.get_by_label("Topic:").fill("orders")
    page.get_by_label("Subscription:").fill("stock")

    page.keyboard.press("Enter")

    page.wait_for_url(f"{site.url}{APP}subscription/")
    assert Subscription.objects.db_manager(ALIAS).unsubscribe("stock")
