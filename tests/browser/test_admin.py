"""The admin in a browser: what an operator does when something is wrong."""

import re

import pytest

from django_mqlite.queue.support.batches import BATCH
from django_mqlite.worker.upkeep.registry import release_dead_workers
from tests.support.waiting import wait_until

from .site import ALIAS, QUEUE

# All tests share one server and one browser.
pytestmark = pytest.mark.xdist_group("browser")

OVERVIEW = "/admin/django_mqlite/queue/"
MESSAGES = "/admin/django_mqlite/message/"
DEAD_LETTERS = "/admin/django_mqlite/deadletter/"
SCREENS = [
    (1280, "light"),
    (390, "dark"),
    pytest.param(1280, "dark", marks=pytest.mark.exhaustive),
    pytest.param(390, "light", marks=pytest.mark.exhaustive),
]


@pytest.fixture
def boss(site, log_in) -> None:
    log_in(site.make_superuser())


@pytest.fixture
def clerk(site, log_in) -> None:
    """A user who may view everything and change nothing."""
    log_in(site.make_staff("view_queue", "view_message", "view_deadletter"))


def order_with_declined_card(page, site) -> None:
    """Place an order whose task fails after three attempts."""
    page.goto(site.url)
    page.get_by_label("Card").select_option("declined")
    page.get_by_role("button", name="Order a teapot").click()


def row(page, name=QUEUE):
    return page.get_by_role("row").filter(has=page.get_by_role("link", name=name, exact=True))


def depth(page, text):
    return row(page).get_by_role("link", name=text, exact=True)


def text_of(page, selector: str = "main") -> str:
    """Return the text of an element; a click may return while the next page is still loading."""
    page.wait_for_load_state()
    return page.inner_text(selector)


def messages_of(page) -> str:
    return text_of(page, ".messagelist")


def pass_time(page, seconds: int) -> None:
    """Advance the clock; requests made meanwhile have been sent when this returns."""
    page.clock.run_for(seconds * 1000)
    page.evaluate("0")


def test_overview_changes_while_a_worker_runs(page, site, boss, stopped_clock):
    page.goto(site.url + OVERVIEW)
    assert "No worker is running" in text_of(page)
    page.evaluate("window.untouched = true")

    site.busy_hour()
    for customer in ("3", "7"):
        site.dead_letters(2, group_id=f"customer-{customer}")
        site.enqueue(group_id=f"customer-{customer}", delay=3600)
    with site.worker() as worker:
        row_of_worker = page.get_by_role("row").filter(has_text=str(worker.pid))

        def shows_worker() -> bool:
            pass_time(page, 3)
            return row_of_worker.is_visible()

        wait_until(shows_worker, "a refresh that shows the worker")
        depth(page, "4").wait_for()
        page.get_by_role("img", name="54 failed").wait_for()

    assert page.evaluate("window.untouched")


def test_killed_worker_remains_in_the_overview(page, site, boss):
    killed = site.killed_worker()

    release_dead_workers(ALIAS)  # as the next worker does
    page.goto(site.url + OVERVIEW)

    assert "1 worker is gone" in text_of(page)
    assert "gone: died" in page.get_by_role("row").filter(has_text=str(killed.pid)).inner_text()


@pytest.fixture
def refreshed(page, site, boss, stopped_clock):
    """Open the overview under a clock that the test moves; return the URLs it requests."""
    requested: list[str] = []
    page.goto(site.url + OVERVIEW)
    page.on("request", lambda request: requested.append(request.url))
    return requested


def test_refresh_keeps_the_focus_and_the_folded_workers(page, site, refreshed):
    page.get_by_text("0 workers").click()
    page.get_by_role("button", name=f"Pause {QUEUE}").focus()
    site.dead_letters(1)

    pass_time(page, 3)

    depth(page, "1").wait_for()
    focused = page.evaluate("document.activeElement.textContent")
    assert focused == f"Pause {QUEUE}"
    assert page.get_by_text("No worker is running.").is_hidden()


def test_refresh_can_be_stopped_and_resumed(page, site, refreshed):
    page.get_by_role("button", name="Stop refreshing").click()
    pass_time(page, 10)
    assert refreshed == []

    page.get_by_role("button", name="Resume refreshing").click()
    site.dead_letters(1)
    pass_time(page, 3)

    depth(page, "1").wait_for()


def test_hidden_page_requests_nothing(page, site, refreshed):
    def show(state: str) -> None:
        page.evaluate(
            """state => {
                Object.defineProperty(document, "visibilityState",
                                      {value: state, configurable: true});
                document.dispatchEvent(new Event("visibilitychange"));
            }""",
            state,
        )

    show("hidden")
    pass_time(page, 10)
    assert refreshed == []
    site.dead_letters(1)
    show("visible")

    depth(page, "1").wait_for()


def test_logged_out_user_is_asked_to_log_in(page, site, refreshed):
    page.context.clear_cookies()

    pass_time(page, 3)

    page.get_by_role("status").get_by_text("Not up to date: your session has ended").wait_for()
    page.get_by_role("link", name="Log in again").click()
    page.wait_for_url(f"**/login/?next={OVERVIEW}")


def test_failed_refresh_tells_an_error_from_silence(page, site, refreshed):
    for answer, text in (
        (lambda route: route.fulfill(status=500), "responds with error 500"),
        (lambda route: route.abort(), "does not respond"),
    ):
        page.route("**/overview/", answer, times=1)

        pass_time(page, 3)

        page.get_by_role("status").get_by_text(text).wait_for()
        assert page.get_by_role("link", name="Log in again").is_hidden()


@pytest.mark.parametrize("only_nonces", [False, True], ids=["self", "nonces"])
def test_pages_work_under_a_strict_content_security_policy(
    page, site, boss, stopped_clock, only_nonces
):
    def strict(route):
        response = route.fetch()
        headers = dict(response.headers)
        nonces = headers.pop("content-security-policy-report-only", "")
        headers["content-security-policy"] = nonces if only_nonces else "default-src 'self'"
        route.fulfill(response=response, headers=headers)

    refused: list[str] = []
    page.on("console", lambda line: refused.append(line.text) if "ecurity" in line.text else None)
    (letter,) = site.dead_letters(1)

    page.route("**/*", strict)
    page.goto(site.url + OVERVIEW)
    with page.expect_response("**/overview/"):
        page.clock.run_for(3_000)
    for path in (DEAD_LETTERS, f"{MESSAGES}enqueue/", f"{DEAD_LETTERS}{letter.pk}/change/"):
        page.goto(site.url + path)
    page.get_by_role("button", name="Purge").click()
    page.get_by_text("Purge 1 dead letter?").wait_for()
    page.unroute_all(behavior="wait")

    assert refused == []


def test_failed_task_is_read_and_retried(page, site, boss):
    with site.worker():
        order_with_declined_card(page, site)
        letter = site.wait_dead()
        page.goto(site.url + OVERVIEW)
        depth(page, "1").click()
        page.locator(".field-call a").click()
        assert "raise CardDeclined" in text_of(page)
        assert "all 3 attempts" in page.get_by_role("region", name="State").inner_text()

        site.correct_cards()
        page.get_by_role("button", name="Retry", exact=True).click()

        assert f"#{letter.pk} of {QUEUE} will run again." in messages_of(page)
        wait_until(lambda: site.state(letter) == "completed", "the retried task to be done")


def test_all_matching_dead_letters_are_redriven_when_confirmed(page, site, boss):
    site.dead_letters(3, group_id="customer-7", subject="order.placed")
    (other,) = site.dead_letters(1, group_id="customer-8", subject="order.paid")
    page.goto(site.url + DEAD_LETTERS)

    page.get_by_text("More filters").click()
    page.get_by_role("textbox", name="Group").fill("customer-7")
    page.get_by_role("textbox", name="Group").press("Enter")
    page.get_by_role("button", name="Redrive all matching").click()
    assert "Redrive 3 dead letters?" in text_of(page)
    assert site.count("dead_lettered") == 4
    page.get_by_role("button", name="Redrive").click()

    assert "3 dead letters redriven." in messages_of(page)
    assert (site.count("active"), site.state(other)) == (3, "dead_lettered")


@pytest.mark.parametrize("count", [2_001, pytest.param(12_000, marks=pytest.mark.exhaustive)])
def test_long_redrive_shows_progress_and_continues(page, site, boss, count):
    site.many_dead_letters(count)
    page.goto(f"{site.url}{DEAD_LETTERS}?queue={QUEUE}")

    page.get_by_role("button", name=f"Redrive all {count:,}").click()
    page.get_by_label("Per second").fill("1000000")
    page.get_by_role("button", name="Redrive").click()
    for left in range(count - BATCH, 0, -BATCH):
        assert f"{left:,} left." in text_of(page)
        page.get_by_role("button", name="Continue").click()

    assert f"{count:,} dead letters redriven." in messages_of(page)
    assert site.count("dead_lettered") == 0


def test_purge_is_confirmed_first(page, site, boss):
    site.dead_letters(2)
    page.goto(site.url + DEAD_LETTERS)

    page.get_by_role("checkbox").first.check()
    page.get_by_label("Action:").select_option(label="Purge selected dead letters")
    page.get_by_role("button", name="Go").click()
    assert "Purge 2 dead letters?" in text_of(page)
    assert site.count("dead_lettered") == 2
    page.get_by_role("button", name="Purge").click()

    assert "2 dead letters purged." in messages_of(page)
    assert site.count("dead_lettered") == 0


def test_queue_is_paused_and_resumed(page, site, boss):
    page.goto(site.url + OVERVIEW)

    page.get_by_role("button", name=f"Pause {QUEUE}").click()
    assert f"Queue {QUEUE} paused." in messages_of(page)
    message = site.enqueue()
    page.goto(f"{site.url}{MESSAGES}{message.pk}/change/")
    assert "is paused" in page.get_by_role("region", name="State").inner_text()
    page.goto(site.url + OVERVIEW)
    page.get_by_role("button", name=f"Resume {QUEUE}").click()

    assert f"Queue {QUEUE} resumed." in messages_of(page)


def test_double_click_on_run_now_enqueues_one_call(page, site, boss):
    def lose_answer(route):
        unanswered.append(route.fetch(max_redirects=0))

    unanswered = []
    page.goto(url := f"{site.url}/admin/django_mqlite/schedule/")
    box = page.get_by_role("button", name="Run now nightly-report").bounding_box()
    page.route(url, lose_answer, times=1)

    page.mouse.click(box["x"] + 5, box["y"] + 5)
    wait_until(lambda: page.wait_for_timeout(10) or unanswered, "the first request")
    page.mouse.click(box["x"] + 5, box["y"] + 5)

    assert "It took effect once" in messages_of(page)
    assert site.count("active") == 1


def test_view_only_staff_can_change_nothing(page, site, clerk):
    (letter,) = site.dead_letters(1)
    addresses = [OVERVIEW, DEAD_LETTERS, f"{DEAD_LETTERS}{letter.pk}/change/"]
    wordings = re.compile("Redrive|Purge|Pause|Resume|Release|Cancel|Run now|Save|Delete")

    for address in addresses:
        page.goto(site.url + address)
        assert QUEUE in text_of(page)
        assert page.get_by_role("button", name=wordings).count() == 0


def test_overview_fits_a_small_laptop_without_scrolling(page, site, boss):
    site.busy_hour()
    page.set_viewport_size({"width": 1280, "height": 800})

    page.goto(site.url + OVERVIEW)

    box = "document.getElementById('mqlite-queues-box')"
    assert page.evaluate(f"{box}.scrollWidth - {box}.clientWidth") <= 0


@pytest.mark.parametrize("scheme", ["light", pytest.param("dark", marks=pytest.mark.exhaustive)])
def test_phone_shows_pages_without_horizontal_scrolling(page, site, boss, scheme):
    (letter,) = site.dead_letters(1)
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": 375, "height": 740})

    for address in (OVERVIEW, DEAD_LETTERS, f"{DEAD_LETTERS}{letter.pk}/change/"):
        page.goto(site.url + address)
        assert page.evaluate("document.documentElement.scrollWidth") <= 375, address


@pytest.fixture
def messages_of_all_kinds(site):
    """Messages of every state, with long names and errors."""
    (letter,) = site.dead_letters(1, subject="order.placed." * 8)
    retrying = site.enqueue(group_id="retrying")
    claimed = site.claim(worker="a-worker-with-a-long-name.example.com:4711:worker-1")
    claimed.abandon(delay=3600, error=ConnectionRefusedError("refused by smtp.example.com " * 9))
    site.enqueue(group_id="customer-8")
    behind = site.enqueue(group_id="customer-8")
    site.claim(worker="another-worker-with-a-long-name.example.com:4711").set_progress(0.4, "page")
    return {"letter": letter, "retrying": retrying, "behind": behind}


@pytest.mark.parametrize(("width", "scheme"), SCREENS)
def test_lists_and_pages_show_everything_at_each_width(
    page, site, boss, messages_of_all_kinds, width, scheme
):
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 844})
    states = ("", "active", "locked", "scheduled", "deferred", "completed", "dead_lettered")
    pages = [f"{MESSAGES}{message.pk}/change/" for message in messages_of_all_kinds.values()]

    for address in (DEAD_LETTERS, *(f"{MESSAGES}?state={state}" for state in states), *pages):
        page.goto(site.url + address)
        assert page.evaluate("document.documentElement.scrollWidth") <= width, address
        results = "document.querySelector('.results')"
        cut = page.evaluate(f"{results} ? {results}.scrollWidth - {results}.clientWidth : 0")
        assert cut <= 0, address


@pytest.mark.parametrize(("width", "scheme"), SCREENS)
def test_overview_and_queue_show_everything_at_each_width(
    page, site, boss, messages_of_all_kinds, width, scheme
):
    site.busy_hour()
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 844})

    for address in (OVERVIEW, f"{OVERVIEW}{QUEUE}/change/"):
        page.goto(site.url + address)
        assert page.evaluate("document.documentElement.scrollWidth") <= width, address
        boxes = page.locator(".mqlite-box").evaluate_all(
            "boxes => boxes.map(box => box.scrollWidth - box.clientWidth)"
        )
        assert boxes, address
        assert max(boxes) <= 0, address


def test_phone_shows_the_call_its_state_and_filters_at_the_top(page, site, boss):
    site.enqueue(delay=3600, subject="order.placed")
    page.set_viewport_size({"width": 390, "height": 844})

    page.goto(f"{site.url}{MESSAGES}?state=scheduled")

    filters = page.get_by_text("More filters")
    assert filters.bounding_box()["y"] < 500
    assert not page.get_by_role("textbox", name="Group").is_visible()
    filters.click()
    page.get_by_role("textbox", name="Group").wait_for()
    row = " ".join(page.locator("#result_list tbody").inner_text().split())
    assert row == "order.placed Scheduled in 1 h"


def test_message_page_begins_with_the_last_error(page, site, boss, messages_of_all_kinds):
    page.goto(f"{site.url}{MESSAGES}{messages_of_all_kinds['retrying'].pk}/change/")

    error = page.get_by_role("region", name="Last error")
    assert error.inner_text().startswith("ConnectionRefusedError: refused by")
    assert error.bounding_box()["y"] < 300


def test_dead_letter_is_redriven_with_an_edited_body(page, site, boss):
    (letter,) = site.dead_letters(1)
    page.goto(f"{site.url}{DEAD_LETTERS}{letter.pk}/change/")

    page.get_by_role("link", name="Edit and redrive").click()
    page.get_by_label("Body").fill('{"order": 1}')
    page.get_by_role("button", name="Redrive").click()

    assert f"#{letter.pk} was edited and enqueued again" in messages_of(page)
    assert (site.state(letter), site.count("active")) == ("gone", 1)


def test_message_is_enqueued_from_a_form(page, site, boss):
    page.goto(site.url + MESSAGES)

    page.get_by_role("link", name="Enqueue a message").click()
    page.get_by_label("Queue or topic").select_option(label=QUEUE)
    page.get_by_label("Body").fill("{")
    page.get_by_label("Group id").fill("customer-7")
    page.get_by_role("button", name="Enqueue").click()
    page.get_by_text("Body: This is not valid JSON").wait_for()
    page.get_by_label("Body").fill('{"order": 1}')
    page.get_by_role("button", name="Enqueue").click()

    assert "Enqueued #" in messages_of(page)
    assert site.count("active") == 1


def test_purge_works_with_the_keyboard_alone(page, site, boss):
    (letter,) = site.dead_letters(1)
    page.goto(f"{site.url}{DEAD_LETTERS}{letter.pk}/change/")

    page.get_by_role("button", name="Redrive").focus()
    page.keyboard.press("Tab")
    page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    page.get_by_text("Purge 1 dead letter?").wait_for()
    page.get_by_role("button", name="Purge").focus()
    page.keyboard.press("Space")

    page.get_by_text(f"#{letter.pk} of {QUEUE} was purged.").wait_for()
    assert site.state(letter) == "gone"
