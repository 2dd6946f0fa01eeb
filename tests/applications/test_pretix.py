"""pretix on PostgreSQL: eight buyers compete for five free tickets."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from tests.applications.site import Browser, Site, poll

pytestmark = pytest.mark.exhaustive

WORKER = "celery -A pretix.celery_app worker -l info"
SHOP = "/club/concert"
QUEUED = "pretix_celery_tasks_queued_count"
CART_RUNS = 'pretix_task_runs_total{task_name="pretix.base.services.cart.add_items_to_cart"'

SETTINGS = """
from pretix.settings import *

INSTALLED_APPS += ["django_mqlite", "django_mqlite.celery"]
"""

CREATE_EVENT = """
from datetime import timedelta
from django.utils.timezone import now
from django_scopes import scopes_disabled
from pretix.base.models import Organizer
from pretix.base.settings import GlobalSettingsObject

GlobalSettingsObject().settings.update_check_perform = False
with scopes_disabled():
    event = Organizer.objects.create(name="Club", slug="club").events.create(
        name="Concert",
        slug="concert",
        date_from=now() + timedelta(days=30),
        live=True,
        plugins="pretix.plugins.ticketoutputpdf",
    )
    event.settings.ticket_download = True
    event.settings.ticketoutput_pdf__enabled = True
    ticket = event.items.create(name="Ticket", default_price=0, admission=True)
    event.quotas.create(name="Seats", size=5).items.add(ticket)
"""

PAID_ORDERS = """
from django_scopes import scopes_disabled
from pretix.base.models import Order

with scopes_disabled():
    result = sorted(Order.objects.filter(status=Order.STATUS_PAID).values_list("email", flat=True))
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory, database, redis_port, inbox):
    site = Site(directory=tmp_path_factory.mktemp("pretix"), manage="python -m pretix")
    (site.directory / "site_settings.py").write_text(SETTINGS)
    site.environment.update(
        {f"PRETIX_DATABASE_{name}": value for name, value in database.items()},
        DJANGO_SETTINGS_MODULE="site_settings",
        PRETIX_CELERY_BROKER="mqlite://",
        PRETIX_CELERY_BACKEND="mqlite://",
        PRETIX_CONFIG_FILE="/dev/null",
        PRETIX_DATABASE_BACKEND="postgresql",
        PRETIX_MAIL_HOST="127.0.0.1",
        PRETIX_MAIL_PORT=inbox.port,
        PRETIX_METRICS_ENABLED=True,
        PRETIX_METRICS_PASSPHRASE="secret",
        PRETIX_PRETIX_DATADIR=site.directory / "data",
        PRETIX_PRETIX_URL=site.url,
        PRETIX_REDIS_LOCATION=f"redis://127.0.0.1:{redis_port}/1",
    )
    site.migrate()
    site.shell(CREATE_EVENT)
    with site.serving(f"gunicorn pretix.wsgi --workers 2 --timeout 0 --bind 127.0.0.1:{site.port}"):
        yield site


@pytest.fixture
def buyers(site):
    with ExitStack() as stack:
        yield [stack.enter_context(Browser(site.url)) for _ in range(8)]


def metric(site, prefix):
    """Return the sum of the samples whose name and labels start with the prefix."""
    with Browser(site.url) as browser:
        lines = browser.open("/metrics", auth=("metrics", "secret")).text.splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(prefix))


def add_to_cart(browser):
    browser.open(f"{SHOP}/")
    return browser.submit(f"{SHOP}/cart/add", item_1=1)


def check_out(browser, progress, email):
    """Return the address if the buyer gets a ticket, and None if the concert is sold out."""
    if "no longer available" in browser.wait_for_task(progress).text:
        return None
    browser.submit(f"{SHOP}/checkout/questions/", email=email, transmission_type="email")
    order = browser.wait_for_task(browser.submit(f"{SHOP}/checkout/confirm/"))
    assert order.url.path.startswith(f"{SHOP}/order/")
    return email


def test_five_of_eight_buyers_receive_one_ticket_each(site, buyers, inbox):
    emails = [f"buyer{number}@club.test" for number in range(8)]
    carts = [add_to_cart(browser) for browser in buyers]
    assert metric(site, QUEUED + '{queue="checkout"}') == 8
    assert metric(site, 'pretix_celery_tasks_queued_age_seconds{queue="checkout"}') > 0

    with site.working(WORKER) as worker, ThreadPoolExecutor(8) as pool:
        winners = sorted(filter(None, pool.map(check_out, buyers, carts, emails)))
        poll(lambda: len(inbox.mails) >= len(winners), "the mails")
        poll(lambda: metric(site, QUEUED) == 0, "empty queues")

    assert len(winners) == 5
    assert site.shell(PAID_ORDERS) == inbox.recipients == winners
    for mail in inbox.mails:
        [ticket] = mail.iter_attachments()
        assert ticket.get_content().startswith(b"%PDF")
    assert metric(site, CART_RUNS + ',status="success"}') == 5
    assert metric(site, CART_RUNS + ',status="expected-error"}') == 3
    assert site.unfinished_tasks() == 0
    assert "Traceback" not in worker.output
    assert f"Task {carts[0].url.params['async_id']} has trace" in worker.output
