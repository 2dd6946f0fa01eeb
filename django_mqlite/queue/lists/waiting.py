"""Sort the first messages of a queue into lists, and decide when each list starts."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from django.core.signals import setting_changed
from django.db.backends.base.base import BaseDatabaseWrapper

from ... import timing
from ...conf import TENANT_MIDDLEWARE, get_settings
from ...extensions.tasks import extension_for
from ...handlers.lists import ListRule, QueueRules
from ...handlers.middleware import load_middleware
from ...message import TASK
from ...message.task_properties import ORIGIN, SCOPE, WORKFLOW_ROLE
from ...store.base.rules import LARGE_BYTES
from ...store.lists import WaitingRow, lists_store
from ...tenants.schemas import SCHEMA
from ..support.base import checked_connection, parsed

MAX_LIST_BYTES = 8 * 1024 * 1024
"""The most bytes of bodies in one list. A large message always runs alone."""

SHRINK = 4
"""Each failed attempt divides the size of a call's list by this number."""

MAX_ROWS = 10_000
"""The most messages that are read in search of lists."""

ALONE = ListRule(size=1)

CONTEXT = (SCHEMA, "language", "time_zone")
"""The properties that the package's own middleware reads."""

PER_CALL = frozenset((
    "traceparent", "tracestate", "options", "run_after", "first_queue", "scheduled_for",
    "imported_from", "redriven_from",
))  # fmt: skip
"""The properties of the package that differ between calls, and say nothing about their tenant."""


class Kind(NamedTuple):
    """The columns of a waiting message that decide which others it can run with."""

    content_type: str | None
    subject: str | None
    limit_key: str | None
    properties: str | None
    delivery_count: int
    is_alone: bool
    """True for its last attempt, and if it must keep an order."""
    has_failed: bool
    """True if its last attempt has failed, and not because it asked for a retry."""


class WaitingList:
    """Messages that can run together, in claim order."""

    def __init__(self, rule: ListRule, limit_key: str | None) -> None:
        self.rule, self.limit_key = rule, limit_key
        self.rows: list[WaitingRow] = []
        self.is_full = False
        self._bytes = 0

    def add(self, row: WaitingRow) -> bool:
        """Add the message; return False if the list has no room for it."""
        self._bytes += row[3]
        if self.is_full or (self._bytes > MAX_LIST_BYTES and self.rows):
            self.is_full = True
            return False
        self.rows.append(row)
        self.is_full = len(self.rows) == self.rule.size
        return True

    @property
    def first_id(self) -> int:
        return int(self.rows[0][0])

    @property
    def may_grow(self) -> bool:
        """False for calls that have run before, too: they are the oldest, and so all in front."""
        return not (self.is_full or self.rows[0][9] > 0)

    def rows_to_fill(self, rows_read: int) -> int:
        """Estimate how many messages of the queue contain a full list of this kind."""
        if (others := len(self.rows) - 1) == 0:
            return MAX_ROWS
        return min(2 * rows_read * self.rule.size // others, MAX_ROWS)

    @property
    def ready_at(self) -> int:
        """The time from which the list starts even if no further call joins it."""
        if self.is_full or not self.rule.wait_ms:
            return 0
        return int(min(row[2] for row in self.rows)) + self.rule.wait_ms


def waiting_lists(
    connection: BaseDatabaseWrapper,
    queue: str,
    rules: QueueRules,
    *,
    now: int,
    wanted: int = 1,
    key: str | None = None,
) -> list[WaitingList]:
    """Return the first lists of the queue or of one `key`, in the order of their first messages.

    It reads until a list is ready, and then once more to fill the first `wanted` that are.
    """
    store = lists_store(connection)
    times = {"now": now, "wait": max(rule.wait_ms for rule in rules.values())}
    limit = min(wanted * max(rule.size for rule in rules.values()), MAX_ROWS)
    while True:
        rows = store.front(queue, key, limit=limit, **times)
        lists = _sorted_into_lists(rows, rules)
        ready = [waiting for waiting in lists if waiting.ready_at <= now][:wanted]
        if len(rows) < limit or limit == MAX_ROWS:
            return lists
        if ready:
            break
        limit = min(limit * 4, MAX_ROWS)
    if not (short := [waiting for waiting in ready if waiting.may_grow]):
        return lists
    limit = max(own.rows_to_fill(limit) for own in short)
    if key:
        rows = store.front(queue, key, limit=limit, **times)
    else:  # the database skips other keys and tenants far more quickly than Python
        rows = store.front_like(queue, [own.first_id for own in short], limit=limit, **times)
    longer = {own.first_id: own for own in _sorted_into_lists(rows, rules)}
    return [longer.get(own.first_id, own) for own in lists]


def next_list_at(using: str, queue: str, rules: QueueRules) -> int:
    """Return the time at which a list of the queue is ready, perhaps in the past. Reads only."""
    lists = waiting_lists(checked_connection(using), queue, rules, now=timing.now_ms())
    return min((waiting.ready_at for waiting in lists), default=0)


def _sorted_into_lists(rows: Sequence[WaitingRow], rules: QueueRules) -> list[WaitingList]:
    lists: list[WaitingList] = []
    newest: dict[object, WaitingList] = {}
    known: dict[WaitingRow, tuple[object, ListRule]] = {}  # most messages have equal columns
    for row in rows:
        if (columns := row[5:]) not in known:
            known[columns] = _shared_facts(Kind._make(columns), rules)
        facts, rule = known[columns] if row[3] <= LARGE_BYTES else (None, ALONE)
        if facts not in newest or not newest[facts].add(row):
            lists.append(waiting := WaitingList(rule, row[7]))
            waiting.add(row)
            newest[facts] = waiting
    return lists


def _shared_facts(kind: Kind, rules: QueueRules) -> tuple[object, ListRule]:
    """Return the facts that all members of the message's list share, and the rule of that list."""
    is_task = kind.content_type == TASK
    subject = (kind.subject or "") if is_task else None
    rule = rules.get(subject) if is_task or not extension_for(kind.content_type) else None
    if rule is None or kind.is_alone or (context := _context(kind.properties, is_task)) is None:
        return None, ALONE
    if attempts := kind.delivery_count:  # its calls have waited for each other before
        failures = min(max(attempts, 0), 16) if kind.has_failed else 0
        rule = ListRule(max(1, rule.size // SHRINK**failures))
    return (subject, kind.limit_key, context, attempts, rule), rule


@lru_cache(maxsize=1_024)
def _context(text: str | None, is_task: bool) -> str | None:
    """Return the properties that affect how a list runs, as text; None if the message runs alone.

    Middleware runs once for a list, with the properties of its first member.
    """
    properties = {} if text is None else parsed(text)
    if not isinstance(properties, dict) or WORKFLOW_ROLE in properties:
        return None
    shared = {name: properties[name] for name in filter(_matters(properties, is_task), properties)}
    if not is_task:
        return repr(sorted(shared.items()))
    options = parsed(str(properties.get("options", "{}")))
    if not isinstance(options, dict):
        return None
    of_task = map(properties.get, ("backend", ORIGIN))
    return repr([sorted(shared.items()), *of_task, *map(options.get, ("timeout", "backoff"))])


def _matters(properties: dict[str, object], is_task: bool) -> Callable[[str], bool]:
    """Return the test for the properties that middleware may turn into the context of a list."""
    if not (paths := get_settings().middleware):
        return lambda name: False
    has_scope = is_task and SCOPE in properties and ORIGIN not in properties
    own = (load_middleware(path) for path in paths if path != TENANT_MIDDLEWARE)
    if has_scope or not any(getattr(item, "separates_unique_keys", True) for item in own):
        return lambda name: name in (SCOPE, *CONTEXT)
    return lambda name: name not in PER_CALL  # any of them may name the tenant


setting_changed.connect(lambda **_: _context.cache_clear(), weak=False)
