"""The pages have no serious fault that axe-core can find, and a phone shows what matters."""

import pytest

from django_mqlite.models import Message, Subscription

from .site import ALIAS, QUEUE
from .test_admin import DEAD_LETTERS, MESSAGES, OVERVIEW

pytestmark = pytest.mark.xdist_group("browser")

APP = "/admin/django_mqlite/"


@pytest.fixture
def head(site, log_in) -> Message:
    """A message that is retried and blocks another, beside a dead letter and an hour of work."""
    log_in(site.make_superuser())
    site.busy_hour()
    site.dead_letters(1, group_id="dead")
    head = site.enqueue()
    site.claim().abandon(delay=3600, error=ConnectionRefusedError("refused"))
    site.enqueue()
    return head


def serious_faults(page, address: str) -> list[tuple[str, str]]:
    from axe_playwright_python.sync_playwright import Axe  # noqa: PLC0415 - may not be installed

    page.goto(address)
    page.locator("main details").evaluate_all("all => all.forEach(details => details.open = true)")
    return [
        (violation["id"], node["html"])
        for violation in Axe().run(page).response["violations"]
        if violation["impact"] in ("serious", "critical")
        for node in violation["nodes"]
    ]


@pytest.mark.parametrize("address", [OVERVIEW, DEAD_LETTERS])
def test_main_page_has_no_serious_fault(page, site, head, address):
    assert serious_faults(page, site.url + address) == []


@pytest.mark.exhaustive
@pytest.mark.parametrize(("width", "scheme"), [(390, "light"), (1280, "dark")])
def test_no_page_has_a_serious_fault(page, site, head, width, scheme):
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 844})
    Subscription.objects.db_manager(ALIAS).subscribe("orders", "paid", filter="subject == 'paid'")
    Message.objects.db_manager(ALIAS).publish("orders", 1)
    addresses = [
        OVERVIEW, f"{OVERVIEW}{QUEUE}/change/", DEAD_LETTERS, f"{MESSAGES}?state=active",
        f"{MESSAGES}?q=nothing", f"{MESSAGES}{head.pk + 1}/change/", f"{MESSAGES}{head.pk}/change/",
        f"{MESSAGES}enqueue/", f"{APP}schedule/", f"{APP}subscription/",
        f"{APP}subscription/paid/change/", f"{APP}accesskey/add/",
    ]  # fmt: skip

    faults = {address: serious_faults(page, site.url + address) for address in addresses}
    Subscription.objects.db_manager(ALIAS).unsubscribe("paid")

    assert {address: found for address, found in faults.items() if found} == {}


def test_phone_shows_the_whole_chart(page, site, head):
    page.set_viewport_size({"width": 390, "height": 844})

    page.goto(f"{site.url}{OVERVIEW}{QUEUE}/change/")

    bars = page.locator(".mqlite-chart .bar")
    assert 0 < bars.first.bounding_box()["x"] < bars.last.bounding_box()["x"] < 380


def test_phone_shows_the_link_to_the_blocking_message(page, site, head):
    page.set_viewport_size({"width": 390, "height": 844})

    page.goto(site.url + OVERVIEW)

    link = page.get_by_role("link", name=f"#{head.pk}", exact=True)
    box, cell = link.bounding_box(), link.locator("xpath=ancestor::td").bounding_box()
    assert box["x"] + box["width"] <= cell["x"] + cell["width"]


def test_explanation_is_below_the_title(page, site, head):
    page.goto(f"{site.url}{MESSAGES}{head.pk}/change/")

    title = page.locator("#content h1").bounding_box()
    box = page.get_by_role("region", name="State").bounding_box()
    assert box["x"] == title["x"]
    assert box["y"] >= title["y"] + title["height"]
