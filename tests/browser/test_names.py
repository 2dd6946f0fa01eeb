"""Names stay whole on a laptop, and the longest ones do not make a page scroll sideways."""

import pytest

from django_mqlite.models import AccessKey, Schedule, Subscription

from .site import ALIAS
from .test_accessibility import APP
from .test_layout import CUT_OFF

pytestmark = pytest.mark.xdist_group("browser")

NAME, LONGEST = "customer_notifications", "x" * 128
TOPICS = {NAME: "orders.fulfillment.events", LONGEST: "y" * 128}

BROKEN_WORDS = r"""() => {
    const broken = [];
    const content = document.querySelector("#content");
    const texts = document.createTreeWalker(content, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) {
        if (texts.currentNode.parentElement.closest(".mqlite-hidden")) {
            continue;
        }
        for (const word of texts.currentNode.data.matchAll(/\w+/g)) {
            const range = new Range();
            range.setStart(texts.currentNode, word.index);
            range.setEnd(texts.currentNode, word.index + word[0].length);
            if (word[0].length < 100 && range.getClientRects().length > 1) {
                broken.push(word[0]);
            }
        }
    }
    return broken;
}"""


@pytest.fixture
def _names(site):
    keys, schedules, subscriptions = (
        model.objects.db_manager(ALIAS) for model in (AccessKey, Schedule, Subscription)
    )
    for name, topic in TOPICS.items():
        subscriptions.subscribe(topic, name, filter="properties.warehouse == 'rotterdam'")
        keys.create_key(name, send=[topic], listen=[name], manage=[name], expires_in=86_400)
        schedules.create_schedule(name, cron="0 3 * * *", queue="reports")
    yield
    keys.all().delete()
    for name in TOPICS:
        subscriptions.unsubscribe(name)
        schedules.delete_schedule(name)


@pytest.mark.usefixtures("_names")
def test_names_are_neither_broken_nor_cut_off(page, site, log_in):
    log_in(site.make_superuser())
    lists = ["queue/", "accesskey/", "subscription/"]

    for address in ["schedule/", *lists, *(f"{path}{LONGEST}/change/" for path in lists)]:
        assert page.goto(site.url + APP + address).ok
        assert page.evaluate(BROKEN_WORDS) + page.evaluate(CUT_OFF) == [], address
