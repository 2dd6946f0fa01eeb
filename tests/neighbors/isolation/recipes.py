"""The code of the three pages. Each gets its own app, because all have a `shop/tasks.py`."""

import re

from tests.support.pages import python_block

PAGES = ("calls.md", "webhooks.md", "schedules.md")

FILES = [
    ("calls_shop/tasks.py", "calls.md", "def charge"),
    ("calls_shop/admin.py", "calls.md", "class OrderAdmin"),
    ("mysite/settings.py", "webhooks.md", "# shop/settings.py"),
    ("webhooks_shop/models.py", "webhooks.md", "class Endpoint"),
    ("webhooks_shop/tasks.py", "webhooks.md", "def send_webhook"),
    ("schedules_shop/tasks.py", "schedules.md", "def report"),
    ("schedules_shop/tasks.py", "schedules.md", "def open_day"),
    ("mysite/settings.py", "schedules.md", '["weekly"]'),
    ("schedules_shop/tasks.py", "tenants.md", "def nightly"),
]
"""The blocks that belong in a file of the project. The checks run all others."""

ADDITIONS = {
    "calls_shop/tasks.py": "from tests.neighbors.isolation.tasks import pay\n",
    "calls_shop/admin.py": (
        "from tests.neighbors.shop.models import Order\nadmin.site.register(Order, OrderAdmin)\n"
    ),
    "webhooks_shop/tasks.py": "http.config.ip_filter_allow_loopback_ips = True\n",
    "schedules_shop/tasks.py": "from tests.neighbors.isolation.tasks import create_report\n",
}

BODIES = {
    "customer_id): ...": "customer_id): pay(order_id)",
    "    create_report(": "    return create_report(",
    'cron="0 3 * * *")\n@task(atomic': 'cron="@yearly")\n@task(atomic',
}
"""Changes that give a task an effect which a check can see, or keep it out of other checks."""


def app_of(page):
    return page.replace(".md", "_shop")


def source_of(page, containing):
    source = re.sub(r"\bshop\.", f"{app_of(page)}.", python_block(page, containing))
    for old, new in BODIES.items():
        source = source.replace(old, new)
    return source
