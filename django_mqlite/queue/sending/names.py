"""Give the groups and limit keys of new messages the suffix of their tenant."""

from collections import defaultdict
from collections.abc import Sequence

from django.db.backends.base.base import BaseDatabaseWrapper

from ...store import for_connection
from ...tenants.conditions import has_properties
from ...tenants.names import MARK, Tenant, with_suffix
from ...types import UNFINISHED, NewMessage
from ..support.base import get_model


def with_stored_names(
    connection: BaseDatabaseWrapper, messages: Sequence[NewMessage]
) -> list[NewMessage]:
    """Return messages of one queue as they are stored. Their `scope` says if there are tenants."""
    tenants = [Tenant.of(m) if m.group_id or m.limit_key else None for m in messages]
    pairs = zip(messages, tenants, strict=True)
    stored = [with_suffix(m, MARK + tenant.digest) if tenant else m for m, tenant in pairs]
    places = defaultdict(list)
    for index, (given, new) in enumerate(zip(messages, stored, strict=True)):
        if given.group_id and new.group_id and given.group_id != new.group_id:
            places[given.group_id, new.group_id].append(index)
    if not places:
        return stored
    queue, names = messages[0].queue, {name for pair in places for name in pair}
    busy = for_connection(connection).groups.unfinished(queue, names)
    for (plain, own), indexes in places.items():
        is_candidate = plain in busy and own not in busy
        if is_candidate and _waits_in(connection.alias, queue, plain, tenants[indexes[0]]):
            for index in indexes:
                stored[index] = stored[index]._replace(group_id=plain)
    return stored


def _waits_in(using: str, queue: str, group: str, tenant: Tenant | None) -> bool:
    """Return whether the tenant has a call in a group that 0.9.0 has stored without a suffix.

    Later calls follow it there, to keep their order.
    """
    own = has_properties("properties", tenant.properties if tenant else {})
    calls = get_model("Message").unscoped.using(using).filter(*own, queue=queue, line=group)
    heads = calls.filter(blocked=False, state__in=UNFINISHED)
    return heads.exists() or calls.filter(blocked=True).exists()
