"""The system's Chromium as a browser, and the server of the example project."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.chromium import ARGUMENTS, CHROMIUM
from tests.support.waiting import PATIENCE

from .site import PASSWORD, Site, running_site

SCREENSHOTS = os.environ.get("MQLITE_SCREENSHOTS")
"""Where the screenshots of the documentation are written, if anywhere: `docs/screenshots`."""


@pytest.fixture(scope="package")
def browser(subprocesses) -> Iterator:
    """Start Chromium without a window; skip the test if there is none."""
    if not CHROMIUM:
        pytest.skip("NOT TESTED: the browser tests need Chromium (apt-get install chromium)")
    from playwright.sync_api import sync_playwright  # noqa: PLC0415 - may not be installed

    # Playwright runs an event loop in this thread, in which Django refuses to work.
    os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"] = "true"
    try:
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=CHROMIUM, args=ARGUMENTS)
            yield browser
            browser.close()
    finally:
        del os.environ["DJANGO_ALLOW_ASYNC_UNSAFE"]


@pytest.fixture(scope="package")
def running(browser, tmp_path_factory, django_db_blocker) -> Iterator[Site]:
    with django_db_blocker.unblock(), running_site(tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture
def site(running) -> Site:
    """Return the site without the messages of earlier tests."""
    running.clear()
    return running


@pytest.fixture(scope="package")
def shared_context(browser):
    """A context for many tests, so that its cache keeps the admin's static files."""
    context = browser.new_context()
    context.new_page()  # keeps the window open, because a new window is much slower than a new tab
    return context


@pytest.fixture
def context(request, browser, shared_context) -> Iterator:
    """A context without cookies; a new one for a stopped clock, which cannot be removed."""
    if "stopped_clock" in request.fixturenames:
        with browser.new_context() as context:
            yield context
    else:
        shared_context.clear_cookies()
        yield shared_context


@pytest.fixture
def stopped_clock(context) -> None:
    """Let timers run only when the test moves the clock; one that is only installed runs on."""
    context.clock.install(time=0)
    context.clock.pause_at(3_600)


@pytest.fixture
def page(context) -> Iterator:
    """Open a page; fail the test if a script raises an error."""
    page = context.new_page()
    page.set_viewport_size({"width": 1280, "height": 900})
    page.set_default_timeout(PATIENCE * 1_000)
    errors: list[str] = []
    page.on("pageerror", lambda error: errors.append(str(error)))
    yield page
    page.close()
    assert errors == []


@pytest.fixture
def log_in(page, site) -> Callable[[str], None]:
    """Log in through the form, and the second time with the same session."""

    def log_in(user: str) -> None:
        if user in site.sessions:
            page.context.add_cookies(site.sessions[user])
            return
        page.goto(f"{site.url}/admin/")
        page.get_by_label("Username").fill(user)
        page.get_by_label("Password").fill(PASSWORD)
        page.get_by_role("button", name="Log in").click()
        page.wait_for_url(f"{site.url}/admin/")
        site.sessions[user] = page.context.cookies()

    return log_in


@pytest.fixture
def shoot(page) -> Callable[[str], None]:
    """Write a screenshot for the documentation if MQLITE_SCREENSHOTS is set."""

    def shoot(name: str) -> None:
        if SCREENSHOTS:
            page.evaluate("window.scrollTo(0, 0)")
            page.screenshot(path=Path(SCREENSHOTS) / f"{name}.png")

    return shoot
