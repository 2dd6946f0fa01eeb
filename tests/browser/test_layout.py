"""No page of a busy shop cuts anything off, on a phone, on a tablet or on a desktop."""

from collections.abc import Iterator
from datetime import timedelta

import pytest

from django_mqlite.models import AccessKey, Message, Schedule, Subscription
from django_mqlite.queue.delivery.settle import settle_message
from django_mqlite.types import Completion, State

from .site import ALIAS, QUEUE
from .test_accessibility import APP, serious_faults
from .test_admin import DEAD_LETTERS, MESSAGES, OVERVIEW
from .test_busy_shop import shop  # noqa: F401 - a fixture

pytestmark = pytest.mark.xdist_group("browser")

WIDTHS = (390, 820, 1440)
SCHEDULES = ("weekly-reminder-for-abandoned-carts", "sync-stock")
TOPIC = "orders.fulfillment.notifications"
SUBSCRIPTION = "paid-orders-for-the-warehouse-in-rotterdam"
ERROR = "https://tax.example.com/v2/jurisdictions/NL/rates?customer=4711&currency=EUR timed out"

CUT_OFF = """() => {
    const isMeantToScroll = (box) =>
        box.matches("pre, textarea, input, select, svg, svg *") ||
        getComputedStyle(box).textOverflow === "ellipsis";
    const isHidden = (box) => box && (getComputedStyle(box).clipPath !== "none" ||
        getComputedStyle(box).clip !== "auto" || isHidden(box.parentElement));
    const isBoundary = (box) =>
        box.matches("html, th, td, button") || getComputedStyle(box).overflowX !== "visible";
    return [...document.querySelectorAll(":has(#content), #content, #content *")]
        .filter((box) => box.clientWidth && box.scrollWidth > box.clientWidth + 1)
        .filter((box) => isBoundary(box) && !isMeantToScroll(box) && !isHidden(box))
        .map((box) => `${box.cloneNode().outerHTML} by ${box.scrollWidth - box.clientWidth} px`);
}"""
"""Return the boxes whose content is wider than they are, except fields and preformatted text."""


@pytest.fixture
def addresses(site, shop) -> Iterator[list[str]]:  # noqa: F811
    """Add long names and errors to the shop; return the address of each kind of page."""
    messages, schedules, subscriptions, keys = (
        model.objects.db_manager(ALIAS) for model in (Message, Schedule, Subscription, AccessKey)
    )
    long = {"subject": "shop.orders.confirmation_requested", "correlation_id": "4f9c2e" * 6}
    for number in range(3):
        site.enqueue(group_id=f"customer-00000004711-{number}", **long)
    site.claim().reject("TaxServiceUnavailable", ERROR)
    site.claim().abandon(delay=600, error=ConnectionResetError(ERROR))
    settle_message(
        messages.database, site.claim(), Completion(result=f'"{ERROR}"', retain_ms=10**7)
    )
    for name in SCHEDULES:
        options = {"cron": "30 7 * * 1-5", "timezone": "America/Argentina/Buenos_Aires"}
        schedules.create_schedule(name, queue="reports", data={"url": ERROR}, **options)
    schedules.run_now(SCHEDULES[0])
    schedules.pause(SCHEDULES[1])
    subscriptions.subscribe(TOPIC, SUBSCRIPTION, filter="properties.warehouse == 'rotterdam'")
    rights = {"send": [TOPIC], "listen": [SUBSCRIPTION], "call": ["shop.tasks.*"]}
    keys.create_key("warehouse-scanner", **rights, expires_in=timedelta(days=90))
    run = messages.filter(queue="fulfillment").earliest("pk").pk
    shown = [messages.filter(state=state).latest("pk").pk for state in ("locked", "dead_lettered")]
    yield [
        OVERVIEW, f"{OVERVIEW}{QUEUE}/change/", f"{OVERVIEW}invoices/change/",
        MESSAGES, f"{MESSAGES}?runs=waiting", DEAD_LETTERS,
        *(f"{MESSAGES}?state={state}" for state in State if state != State.DEAD_LETTERED),
        *(f"{MESSAGES}{id}/change/" for id in (run, *shown)),
        f"{MESSAGES}{run}/apps/mqlite_workflows/send/", f"{MESSAGES}{shown[-1]}/edit/",
        f"{MESSAGES}enqueue/", f"{APP}task/", f"{APP}task/shop.tasks.send_invoice/change/",
        f"{APP}task/example_project.shop.tasks.import_stock/run/", f"{APP}schedule/",
        f"{APP}subscription/", f"{APP}subscription/{SUBSCRIPTION}/change/",
        f"{APP}accesskey/", f"{APP}accesskey/add/", f"{APP}accesskey/{keys.get().pk}/change/",
    ]  # fmt: skip
    for name in SCHEDULES:
        schedules.delete_schedule(name)
    subscriptions.unsubscribe(SUBSCRIPTION)
    keys.all().delete()


def cut_off(page) -> Iterator[str]:
    """Open the collapsed parts of the page, and yield what is cut off at any width."""
    page.locator("#content details").evaluate_all("all => all.forEach(box => box.open = true)")
    for width in WIDTHS:
        page.set_viewport_size({"width": width, "height": 900})
        yield from (f"{page.url} at {width} px: {box}" for box in page.evaluate(CUT_OFF))


def test_no_page_cuts_anything_off(page, site, addresses):
    faults = []
    for address in addresses:
        assert page.goto(site.url + address).ok, address
        faults += cut_off(page)
    page.goto(site.url + DEAD_LETTERS)
    page.get_by_role("button", name="Redrive all").click()
    page.get_by_label("Into queue").wait_for()

    assert [*faults, *cut_off(page)] == []


def test_states_differ_in_shape(page, site, log_in):
    log_in(site.make_superuser())
    site.dead_letters(1, group_id="dead")
    site.enqueue()
    site.claim().abandon(delay=600)
    site.enqueue(group_id="ready")
    site.enqueue(group_id="later", delay=600)

    page.goto(site.url + MESSAGES)

    states = page.locator(".mqlite-state")
    assert states.all_inner_texts() == ["Scheduled", "Ready", "Retrying", "Dead-lettered"]
    assert len({*states.evaluate_all("all => all.map(box => box.firstChild.innerHTML)")}) == 4


@pytest.mark.exhaustive
@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_colored_states_have_enough_contrast(page, site, addresses, scheme):
    page.emulate_media(color_scheme=scheme)

    for address in (MESSAGES, f"{APP}schedule/", f"{APP}accesskey/"):
        assert serious_faults(page, site.url + address) == []
        assert page.locator(".mqlite-state").count() > 0
