"""The admin under django-unfold and django-jazzmin with their default settings."""

import pytest

from django_mqlite.models import Queue

from .site import ALIAS, QUEUE
from .test_admin import DEAD_LETTERS, MESSAGES, OVERVIEW

pytestmark = pytest.mark.xdist_group("browser")


@pytest.fixture(params=["unfold", "jazzmin"])
def url(request, page, site, log_in) -> str:
    """The URL of the site under a theme, with a superuser logged in."""
    log_in(site.make_superuser())
    return site.themed(request.param)


def test_buttons_of_a_message_work(page, site, url):
    (letter,) = site.dead_letters(1)
    scheduled = site.enqueue(group_id="later", delay=3600)

    for message, button, why, done in (
        (letter, "Redrive", "with the reason UnknownOrder", "was redriven."),
        (scheduled, "Run now", "Is not due before", "is due now."),
    ):
        page.goto(f"{url}{MESSAGES}{message.pk}/change/")
        assert why in page.get_by_role("region", name="State").inner_text()
        page.get_by_role("button", name=button).click()
        page.get_by_text(done).wait_for()

    assert site.count("active") == 2


def test_queue_is_paused_on_its_page(page, site, url):
    page.goto(f"{url}{OVERVIEW}{QUEUE}/change/")

    page.get_by_role("img", name="Attempts per minute").wait_for()
    page.get_by_role("button", name="Pause").click()

    page.get_by_text(f"Queue {QUEUE} paused.").wait_for()
    assert Queue.objects.using(ALIAS).get(name=QUEUE).paused


def test_history_opens_from_the_page_of_a_message(page, site, url):
    page.goto(f"{url}{MESSAGES}{site.enqueue().pk}/change/")

    with page.expect_response("**/history/") as history:
        page.get_by_role("link", name="History").click()

    assert history.value.ok


def test_menu_has_the_titles_of_the_pages(page, url):
    page.goto(url + MESSAGES)

    links = page.locator(f"a[href='{OVERVIEW}'], a[href='{DEAD_LETTERS}']")

    assert [text.strip() for text in links.all_text_contents()[:2]] == ["Dead letters", "Overview"]


def test_invalid_option_of_a_queue_is_shown(page, url):
    Queue.objects.db_manager(ALIAS).create_queue("editable")
    page.goto(f"{url}{OVERVIEW}editable/change/")

    page.locator("summary, [data-bs-toggle]").filter(has_text="Limits").click()
    page.locator("#id_rate").fill("often")
    page.locator("[name=_save]").click()

    page.get_by_text("'often'").last.wait_for()
    page.locator("#id_rate").wait_for()
    Queue.objects.db_manager(ALIAS).delete_queue("editable")


def test_action_runs_on_a_selection(page, site, url):
    site.dead_letters(2)
    page.goto(url + DEAD_LETTERS)

    page.locator("input.action-select").first.check()
    page.get_by_text("1 of 2 selected").wait_for()
    page.locator("select[name=action]").select_option("purge")
    page.get_by_role("button", name="Go", exact=True).click()
    page.get_by_role("button", name="Purge", exact=True).click()

    page.get_by_text("1 dead letter purged.").wait_for()
    assert site.count("dead_lettered") == 1


def test_list_is_filtered_and_all_matching_are_redriven(page, site, url):
    site.dead_letters(2, group_id="customer-7")
    site.dead_letters(1, group_id="customer-8")
    page.goto(url + DEAD_LETTERS)

    page.get_by_text("More filters").click()
    page.get_by_role("textbox", name="Group").fill("customer-7")
    page.get_by_role("textbox", name="Group").press("Enter")
    page.wait_for_url("**group=customer-7*")
    page.get_by_role("button", name="Redrive all matching").click()
    page.get_by_role("button", name="Redrive", exact=True).click()

    page.get_by_text("2 dead letters redriven.").wait_for()


def test_buttons_and_fields_can_be_seen(page, site, url):
    page.goto(url + MESSAGES)

    page.get_by_role("link", name="Enqueue a message").click()

    style = "(element, name) => getComputedStyle(element)[name]"
    assert page.get_by_label("Group id").evaluate(style, "borderTopWidth") != "0px"
    button = page.get_by_role("button", name="Enqueue")
    assert button.evaluate(style, "backgroundColor") != "rgba(0, 0, 0, 0)"
