"""Set and read the own limits of single limit keys."""

from collections.abc import Mapping
from typing import Any

from django.db.backends.base.base import BaseDatabaseWrapper

from ...conf import key_limit_fields
from ...limits.state import KeyLimits, KeyState, QueueLimits
from ...store import for_connection
from ...tenants.names import current_suffix, stored_name
from ...transactions import write_transaction
from ..support.base import checked_connection
from .pauses import locked_limits, options_of
from .turns import changing_rules


def configure_key(using: str, queue: str, key: str, options: Mapping[str, Any]) -> KeyState:
    name, fields = stored_name(key, "key"), key_limit_fields(options, "configure_key()")
    with write_transaction(using) as (connection, now):
        old = _state(connection, queue, name, options_of(connection, queue))
        if old.own._replace(**fields) == old.own:
            return _as_named(old, key)  # without the lock, which stops claims until the commit
        store, limits = for_connection(connection), locked_limits(connection, queue, now=now)
        old = _state(connection, queue, name, limits)
        own = old.own._replace(**fields)
        new = (limits.keys or KeyLimits())._replace(has_rules=True).with_own(own)
        quota = old.quota._replace(rates=new.rates, cost_rates=new.cost_rates)
        with changing_rules(connection, queue, limits):
            store.key_rules.write_own_limits(queue, name, own)
            if old.quota.slices:  # a longer period keeps them longer
                store.key_rules.write_quotas(queue, {name: quota})
            store.turns.review_key(queue, name, now=limits.at)
    return _as_named(old._replace(limits=new, own=own, quota=quota), key)


def key_state(using: str, queue: str, key: str) -> KeyState:
    connection, name = checked_connection(using), stored_name(key, "key")
    return _as_named(_state(connection, queue, name, options_of(connection, queue)), key)


def configured_keys(using: str, queue: str, *, after: str, limit: int) -> list[KeyState]:
    connection, suffix = checked_connection(using), current_suffix()
    limits, rules = options_of(connection, queue), for_connection(connection).key_rules
    after = after and stored_name(after, "after")
    names = rules.configured_keys(queue, after=after, suffix=suffix, limit=limit)
    states = rules.key_states(queue, names, limits.keys or KeyLimits(), now=limits.at)
    return [_as_named(states[name], name.removesuffix(suffix)) for name in names]


def _state(connection: BaseDatabaseWrapper, queue: str, name: str, limits: QueueLimits) -> KeyState:
    rules = for_connection(connection).key_rules
    defaults = (limits.keys or KeyLimits())._replace(has_rules=True)  # earlier starts may remain
    return rules.key_states(queue, [name], defaults, now=limits.at)[name]


def _as_named(state: KeyState, key: str) -> KeyState:
    """Return the state with the key as its caller knows it."""
    return state._replace(key=key, pauses=[pause._replace(key=key) for pause in state.pauses])
