"""The progress bar: in the example shop, and in pages whose responses the test controls."""

import json
from dataclasses import asdict

import pytest
from django.template.loader import render_to_string

from django_mqlite.models import Message
from django_mqlite.progress.reports import new_report
from tests.support.pages import every_block

from .site import ALIAS
from .test_accessibility import serious_faults

pytestmark = pytest.mark.xdist_group("browser")

SCRIPT = '<script src="/static/django_mqlite/progress.js" nonce="abc" defer></script>'
RECORD = """
    window.ends = [];
    addEventListener("load", () =>
        document.addEventListener("mqlite:finished", (event) => ends.push(event.detail)));
"""
FAKE_FETCH = """
    window.polls = [];
    window.reports = {};
    window.fetch = async (url) => {
        polls.push(Date.now() / 1000 - 3600);
        if (!reports[url]) throw new TypeError("offline");
        return { json: async () => reports[url] };
    };
"""


def upload(page, site):
    page.goto(f"{site.url}/stock/")
    file = {"name": "stock.csv", "mimeType": "text/csv", "buffer": b"name,stock\ncup,3\nmug,4\n"}
    page.get_by_label("CSV file").set_input_files(file)
    page.get_by_role("button", name="Import").click()
    page.get_by_text("Waiting…").wait_for()


def test_shop_imports_a_file_with_a_progress_bar(page, site):
    upload(page, site)
    assert serious_faults(page, page.url) == []
    (recipe,) = [block.text for block in every_block() if "mqlite:finished" in block.text]
    page.evaluate(recipe)

    (message,) = Message.objects.db_manager(ALIAS).claim("fulfillment", lock_duration=600)
    message.set_progress(0.5, "<b>cup</b>")
    page.get_by_text("<b>cup</b>").wait_for()
    assert page.get_by_role("progressbar", name="Stock import").get_attribute("value") == "50"

    message.abandon(delay=0)
    with site.worker():
        page.locator('[data-report*="successful"]').wait_for()  # the recipe has reloaded the page
    assert page.get_by_role("status").inner_text() == "Done. Articles imported: 2."


def bar(url, status="waiting", script=SCRIPT):
    report = new_report(status)
    context = {"url": url, "report": report, "report_json": json.dumps(asdict(report))}
    return render_to_string("django_mqlite/progress.html", context) + script


@pytest.fixture
def visit(page, site):
    def visit(html, scripts="'self'"):
        policy = f"default-src 'none'; connect-src 'self'; script-src {scripts}"
        headers = {"Content-Security-Policy": policy, "Content-Type": "text/html; charset=utf-8"}
        page.route("**/bars", lambda route: route.fulfill(body=html, headers=headers))
        page.add_init_script(RECORD)
        page.goto(f"{site.url}/bars")

    return visit


@pytest.fixture
def advance(page, stopped_clock):
    """Set the status that each URL returns, move the clock, and return the times of the polls."""
    page.add_init_script(FAKE_FETCH)

    def advance(seconds, **statuses):
        reports = {url: asdict(new_report(status)) for url, status in statuses.items()}
        page.evaluate("value => window.reports = value", reports)
        page.clock.run_for(seconds * 1000)
        return page.evaluate("polls.splice(0)")

    return advance


def ends(page):
    return [(end["status"], end["initial"]) for end in page.evaluate("ends")]


@pytest.mark.parametrize("scripts", ["'self'", "'nonce-abc'"])
def test_invalid_token_ends_the_bar_under_a_strict_policy(page, visit, scripts):
    visit(bar("/progress/invalid/"), scripts)

    page.get_by_text("Reload the page").wait_for()

    assert ends(page) == [("expired", False)]


def test_each_bar_fires_once_and_stops_polling(page, visit, advance):
    visit(bar("a") + bar("b") + bar("c", "unknown"))

    assert len(advance(1, a="failed", b="running")) == 2
    assert len(advance(60, b="successful")) == 1

    assert ends(page) == [("unknown", True), ("failed", False), ("successful", False)]
    assert page.evaluate("document.querySelector('mqlite-progress').finished")["status"] == "failed"


def test_network_errors_back_off_and_recover(page, visit, advance):
    visit(bar("a"))

    assert advance(100) == [1, 3, 7, 15, 31, 61, 91]
    assert (page.get_by_role("status").inner_text().strip(), ends(page)) == ("Reconnecting…", [])

    assert advance(22, a="running") == [121, 122]
    assert page.get_by_role("status").inner_text().strip() == "In progress…"


def test_idle_bar_polls_every_five_seconds(visit, advance):
    visit(bar("a"))
    advance(60, a="waiting")

    assert len(advance(60, a="waiting")) == 12


def test_hidden_tab_does_not_poll(page, visit, advance):
    visit(bar("a"))
    page.evaluate("Object.defineProperty(document, 'hidden', {value: true, configurable: true})")
    assert advance(60, a="successful") == []

    page.evaluate("delete document.hidden; document.dispatchEvent(new Event('visibilitychange'))")

    assert ends(page) == [("successful", False)]


def test_inserted_bar_polls_only_while_in_the_page(page, visit, advance):
    visit(SCRIPT)
    page.evaluate("html => document.body.innerHTML = html", bar("a", script=""))
    assert advance(1, a="running") == [1]

    page.evaluate("window.bar = document.querySelector('mqlite-progress'); bar.remove()")
    assert advance(60, a="successful") == []

    page.evaluate("document.body.append(bar)")
    assert ends(page) == [("successful", False)]


def test_morphed_bar_follows_its_new_task(page, visit, advance):
    visit(bar("a"))

    page.evaluate("document.querySelector('mqlite-progress').dataset.url = 'b'")
    advance(5, a="successful", b="failed")

    assert ends(page) == [("failed", False)]
