"""Refuse a message whose cost no period of a `cost_rate` could allow."""

from collections.abc import Sequence

from django.db.backends.base.base import BaseDatabaseWrapper

from ...exceptions import CostRefused
from ...limits.choice import exceeded_limit
from ...store import for_connection
from ...types import NewMessage


def check_costs(connection: BaseDatabaseWrapper, messages: Sequence[NewMessage]) -> None:
    """Raise CostRefused for messages of one queue, whose keys have their stored form.

    No lock is needed: if a limit is lowered meanwhile, a claim fails the message.
    """
    if not (costly := [message for message in messages if message.cost > 1]):
        return
    store, queue = for_connection(connection), costly[0].queue
    if (limits := store.limits.options_of(queue, now=0)) is None:
        return  # storing it raises QueueNotFound
    names = {message.limit_key for message in costly if message.limit_key is not None}
    keys = store.key_rules.key_states(queue, names, limits.keys, now=0) if limits.keys else {}
    for message in costly:
        key = keys.get(message.limit_key or "")
        if problem := exceeded_limit(message.cost, limits.quota, key and key.quota):
            raise CostRefused(queue, problem)
