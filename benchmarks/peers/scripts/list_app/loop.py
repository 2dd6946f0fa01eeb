"""The plain loop: one thread passes each list to the real task, on one open connection."""

import json
from itertools import batched

import django
from django.conf import settings
from starts import DIRECTORY

django.setup()
from list_app.tasks import create_orders

items = json.loads((DIRECTORY / "items.json").read_text(encoding="utf-8"))
for batch in batched(items, settings.LIST_SIZE, strict=False):
    create_orders(batch)
