"""Keep a tenant of django-tenants from naming another's message by its sequence number."""

from collections.abc import Iterable
from typing import Any

from django.db.models import QuerySet

from ...utils.validation import MAX_INTEGER
from ..support.conditions import among

UNKNOWN = ""
"""A message id that no message has."""


def own_ids(own: QuerySet[Any], ids: Any) -> Any:
    """Replace the numbers that are not in `own`. The operation reports invalid values."""
    if isinstance(ids, str | bytes) or not isinstance(ids, Iterable):
        return ids
    given = list(ids)
    numbers = {id for id in given if isinstance(id, int) and not isinstance(id, bool)}
    storable = [id for id in numbers if abs(id) <= MAX_INTEGER]
    others = numbers - set(among(own, storable).values_list("pk", flat=True))
    return [UNKNOWN if isinstance(id, int) and id in others else id for id in given]
