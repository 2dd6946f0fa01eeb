"""Browse, find and explain messages. Reads only."""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import F, Func, Q
from django.utils.translation import gettext

from ...extensions.tasks import extension_for
from ...message import CELERY
from ...message.mail import has_address, recipients_of
from ...queue.support.base import M, Operations, from_rows, require_queue
from ...queue.support.decorator import async_twin, operation
from ...queue.support.message_ids import sequence_number
from ...queue.support.task_names import IS_TASK, AnyTask, of_task, searched_tasks, task_path
from ...timing import epoch_ms
from ...types import Explanation, Page, State
from ...utils.foreign_code import safe_repr
from ...utils.validation import (
    MAX_INTEGER,
    checked_id,
    checked_ids,
    checked_integer,
    checked_text,
    encode_text,
    optional_text,
)
from ..store.find import find_store
from ..store.find.lists import LAST_CHARACTER, MAIL_SECTION, Criteria, FrequentSubject, PageCursor
from ..store.queue_counts import queue_counts_store
from .explain.message import explain
from .plain_states import (
    IS_RETRY,
    LISTED_STATES,
    WAITING,
    page_of,
    plain_condition,
    stored_state,
    waiting_parts,
)

MAX_SEARCHED = 10_000
"""Maximum messages whose contents are searched for one page."""
MAX_SEARCHED_BYTES = 32 * 1024 * 1024
"""The bytes of bodies after which the search for one page stops."""
MIN_SEARCH_BATCH = 100
"""Messages that are searched before their bytes are counted."""

BY_FILTERS = "f"
"""The prefix of a position in the list of a search's filters."""

RETRYING, BLOCKED = "retrying", "blocked"


class StatePart(NamedTuple):
    """Some of the messages of a state."""

    state: State
    condition: models.Q


PARTS: Mapping[str, StatePart] = {
    RETRYING: StatePart(State.SCHEDULED, IS_RETRY),
    BLOCKED: StatePart(State.ACTIVE, models.Q(blocked=True)),
}
"""Scheduled messages that wait for a retry, and active ones behind another of their group."""

NO_INDEX = Q(pk__lt=F("pk"))
"""A condition that is never true. No index can serve another one that is joined to it by OR."""

POSITION = re.compile(r"([0-9]{1,9})-([0-9]{1,18})")


def _optional_state(state: Any) -> str | None:
    """Return None or the name of a state; raise ValueError for other values."""
    if state is not None and not (isinstance(state, str) and state in set(State)):
        raise ValueError(f"state must be one of {', '.join(State)}, not {safe_repr(state)}")
    return state


def _searched_state(state: Any) -> str | None:
    """Return None, a stored state, WAITING or a key of PARTS; raise ValueError for other values."""
    if state is None:
        return None
    if isinstance(state, str):
        with suppress(ValueError):
            return state.lower() if state.lower() in (*PARTS, WAITING) else stored_state(state)
    raise ValueError(f"state must be one of {LISTED_STATES}, not {safe_repr(state)}")


def without_index(matching: models.QuerySet[M]) -> models.QuerySet[M]:
    """Return the same messages, unordered, so that only a later filter can choose the index."""
    nothing: models.QuerySet[M] = models.QuerySet(matching.model).filter(NO_INDEX)
    if matching.query.distinct:  # Django combines only query sets that agree on this
        nothing = nothing.distinct(*matching.query.distinct_fields)
    with suppress(TypeError):  # nor does it combine a query set of values() with one of models
        matching |= nothing
    return matching.order_by()


def text_condition(text: str, paths: Sequence[str]) -> Q:
    """Return the condition for what find() finds with this text, which names these tasks."""
    matches = Q(message_id=text) | Q(correlation_id=text) | (Q(subject__in=paths) & IS_TASK)
    matches |= Q(subject__gte=text, subject__lt=text + LAST_CHARACTER)
    digits = text.removeprefix("#")
    if digits.isascii() and digits.isdecimal() and len(digits) <= len(str(MAX_INTEGER)):
        matches |= Q(pk=int(digits)) if int(digits) <= MAX_INTEGER else Q()
    return matches


class LastErrorText(Func):
    """The text of the last recorded error of a message, or NULL.

    Use it only for a few messages, selected by id, because it reads all `errors` of each.
    """

    output_field = models.TextField()
    template = (
        "CAST(CASE WHEN json_valid(%(expressions)s) "
        "THEN json_extract(%(expressions)s, '$[#-1].message') END AS text)"
    )

    def __init__(self) -> None:
        super().__init__(F("errors"))

    def as_postgresql(self, compiler: Any, connection: BaseDatabaseWrapper, **context: Any) -> Any:
        """Return the JSON of a text with U+0000, which PostgreSQL cannot decode."""
        message = "(%(expressions)s -> -1 -> 'message')"
        template = (
            f"CASE WHEN strpos({message}::text, '\\u0000') > 0 THEN {message}::text "
            f"ELSE {message} #>> '{{}}' END"
        )
        return self.as_sql(compiler, connection, template=template, **context)


class FindOperations(Operations[M]):
    @operation
    def browse(
        self,
        queue: str,
        *,
        from_id: int = 0,
        state: str | None = None,
        limit: int = 32,
        max_bytes: int = MAX_INTEGER,
    ) -> list[M]:
        """Return the messages of `queue` in id order, starting at `from_id`.

        `state` selects those in one state. The message that brings the bodies over `max_bytes` is
        the last one. Raises QueueNotFound, and ValueError for an invalid state.
        """
        queue = checked_text(queue, "queue")
        connection = self.connection
        rows = find_store(connection).browse(
            queue,
            from_id=checked_id(from_id, "from_id"),
            state=_optional_state(state),
            limit=checked_integer(limit, "limit"),
            max_bytes=checked_integer(max_bytes, "max_bytes"),
        )
        if not rows:
            require_queue(connection, queue)
        return from_rows(self.model, self.database, rows)

    abrowse = async_twin(browse)

    # Overrides Django's explain() of a query, which every query set still has.
    @operation
    def explain(self, id: int | str, *, quote_errors: bool = True) -> Explanation:  # type: ignore[override]
        """Explain why the message is waiting, who is handling it, or how it ended.

        The cost does not depend on the number of messages. The message may have been deleted. With
        `quote_errors` False, the classes of errors are named but not their texts, which can quote
        the body, and the limit key is hidden.
        """
        number = sequence_number(self.connection, id)
        if number is None:
            return _explain_unknown()
        id = number if isinstance(id, str) else id  # the explanation names any number unchanged
        return explain(self.connection, id, quote_errors=quote_errors)

    aexplain = async_twin(explain)  # type: ignore[arg-type]

    @operation
    def find(  # noqa: PLR0913 - criteria, and a page
        self,
        *,
        queue: str | None = None,
        state: str | None = None,
        group: str | None = None,
        task: AnyTask | str | None = None,
        text: str | None = None,
        match_recipients: bool = False,
        containing: str | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
        among: models.QuerySet[Any] | None = None,
        limit: int = 50,
        after: str | None = None,
    ) -> Page:
        """Search for messages and return one page of their ids.

        `state` is a stored state, or a name that `mqlite list --state` accepts, such as "running".
        "retrying" (scheduled after a failed delivery) and "blocked" (active, but behind another
        message of its group) cannot be combined with a group or a text.
        `task` is a Task, its path or its short name. `text` is a sequence number, a message id, a
        correlation id, a task's short name or the beginning of a subject (case-sensitive). `since`
        and `until` are datetimes: the messages enqueued from one up to the other, in the
        order of their ids. `after` is the `next` of the previous page. The order is:

        - all messages, and those of a group or a task: newest first
        - messages of a queue: by state
        - messages of a state: by queue, except dead letters, which are newest first
        - within a state: in delivery order; finished messages newest first

        The cost of a page does not depend on the number of messages, except that a search for a
        task may read that task's. `containing` is a text in the body or the errors
        (case-sensitive); of a mail's body, it matches only the recipients, ignoring case. `among`
        is a query set that the messages must be in. With `match_recipients`, a `text` with "@" also
        finds the mail to that address, newest first, after its other matches. These three are
        checked for at most 10,000 messages per page, and until 32 MiB of bodies have been read.
        The page's `searched` says that the search stopped there; it continues with `after`.
        A text or a task with over 20,000 messages may be checked in the same way, in the order of
        the other criteria.

        Raises QueueNotFound, and ValueError for an invalid state, task or position.
        """
        limit = checked_integer(limit, "limit")
        if (state := _searched_state(state)) in PARTS and (group is not None or text):
            raise ValueError(f"state {state!r} cannot be combined with a group or a text")
        queue = optional_text(queue, "queue")
        group = optional_text(group, "group")
        _check_search_text(text, "text")
        _check_search_text(containing, "containing")
        if among is not None and not isinstance(among, models.QuerySet):
            raise TypeError(f"among must be a QuerySet of messages, not {safe_repr(among)}")
        connection = self.connection
        if queue is not None:
            require_queue(connection, queue)
        first, end = self.ids_enqueued(since, until)
        if state == WAITING:
            rows = self.using(self.database) if among is None else among
            if not (group or task or text or containing or since or until):  # indexes serve it
                parts = waiting_parts(rows if queue is None else rows.filter(queue=queue))
                return page_of(parts, limit=limit, after=after)
            state, among = None, rows.filter(plain_condition(WAITING))
        path, named = task_path(connection, task), searched_tasks(connection, text)
        if path and text:
            among = (self.all() if among is None else among).filter(of_task(path))
        tasks = (path,) if path and not text else named.paths
        wants_mail = bool(match_recipients and text and "@" in text)
        criteria = Criteria(queue, state, group, text or None, first, end, tasks)._replace(
            since=epoch_ms(since) if since else 0,
            has_celery=extension_for(CELERY) is not None,
            # Messages leave the other states quickly, so a continued search could skip some.
            is_bounded=after is None and not wants_mail and state in (None, State.COMPLETED),
        )
        limit = min(limit, MAX_INTEGER - 1)  # one more is read, for the next page
        page = self._page(criteria, containing or "", among, limit=limit, after=after)
        if wants_mail and page.next is None:
            criteria, left = criteria._replace(recipient=text), limit - len(page.ids)
            position = max(_parse_position(after), PageCursor(MAIL_SECTION))
            mail = self._search(criteria, containing or "", among, limit=left, position=position)
            page = replace(mail, ids=tuple(dict.fromkeys(page.ids + mail.ids)))
        return replace(page, may_omit_tasks=True) if named.may_omit_tasks else page

    afind = async_twin(find)

    def ids_enqueued(self, since: datetime | None, until: datetime | None) -> tuple[int, int]:
        """Return the first id of the messages enqueued from `since`, and the first from `until`.

        Without a time, it is the lowest or the highest possible id.
        """
        bounds = [-MAX_INTEGER - 1, MAX_INTEGER]
        for index, (name, at) in enumerate((("since", since), ("until", until))):
            if at is not None:
                if not isinstance(at, datetime):
                    raise TypeError(f"{name} must be a datetime, not {safe_repr(at)}")
                bounds[index] = find_store(self.connection).first_id_since(epoch_ms(at))
        return bounds[0], bounds[1]

    def _page(
        self,
        criteria: Criteria,
        containing: str,
        among: models.QuerySet[Any] | None,
        *,
        limit: int,
        after: str | None,
    ) -> Page:
        """Return a page. For frequent subjects, the first page chooses the list of the filters."""
        text, tasks = criteria.text, criteria.tasks
        read = partial(self._page, containing=containing, limit=limit)
        if (text or tasks) and isinstance(after, str) and after.startswith(BY_FILTERS):
            condition = text_condition(text, tasks) if text else of_task(tasks[0])
            among = (self.using(self.database) if among is None else among).filter(condition)
            page = read(criteria._replace(text=None, tasks=()), among=among, after=after[1:])
            return replace(page, next=page.next and BY_FILTERS + page.next)
        position, store = _parse_position(after), find_store(self.connection)
        try:
            if containing or among is not None:
                return self._search(criteria, containing, among, limit=limit, position=position)
            ids, following = store.find(criteria, limit=limit, position=position)
        except FrequentSubject as frequent:
            by_filters = partial(read, criteria, after=f"{BY_FILTERS}0-0")
            page = by_filters(containing="", among=None)
            if page.searched and frequent.is_dense:
                # The matches are older, such as the results of a task that no longer runs.
                return read(criteria._replace(is_bounded=False), among=among, after=None)
            return by_filters(among=among) if containing or among is not None else page
        return Page(ids=tuple(ids), next=_format_position(following))

    def _search(
        self,
        criteria: Criteria,
        text: str,
        among: models.QuerySet[Any] | None,
        *,
        limit: int,
        position: PageCursor,
    ) -> Page:
        """Read the list in batches until a page is full, its end is reached, or a limit is."""
        if not limit:  # other matches have filled the page
            return Page(ids=(), next=_format_position(position))
        store = find_store(self.connection)
        matching: list[int] = []
        searched = read_bytes = 0
        batch = max(MIN_SEARCH_BATCH, limit)
        while True:
            ids, following = store.find(criteria, limit=batch, position=position)
            size = self._store.lookup.total_bytes(ids) if text or criteria.recipient else 0
            if size > 2 * MAX_SEARCHED_BYTES and len(ids) > 1:  # each may be a mail of 50 MB
                batch = len(ids) // 2
                continue
            kept = self._matching(ids, text, among, criteria.recipient)
            wanted = [id for id in ids if id in kept][: limit - len(matching)]
            matching += wanted
            searched += len(ids)
            read_bytes += size
            if len(matching) == limit and wanted[-1] != ids[-1]:
                count = ids.index(wanted[-1]) + 1
                _, following = store.find(criteria, limit=count, position=position)
            next_page = _format_position(following)
            if following is None or len(matching) == limit:
                return Page(ids=tuple(matching), next=next_page)
            if searched >= MAX_SEARCHED or read_bytes >= MAX_SEARCHED_BYTES:
                return Page(ids=tuple(matching), next=next_page, searched=searched)
            position = following
            affordable = (MAX_SEARCHED_BYTES - read_bytes) * searched // max(read_bytes, 1)
            batch = max(MIN_SEARCH_BATCH, min(MAX_SEARCHED - searched, affordable))

    def _matching(
        self, ids: Sequence[int], text: str, among: models.QuerySet[Any] | None, address: str | None
    ) -> set[int]:
        store, kept = find_store(self.connection), set(ids)
        if among is not None:
            kept &= set(without_index(among).filter(pk__in=ids).values_list("pk", flat=True))
        envelopes = store.envelopes(sorted(kept)) if kept and (text or address) else {}
        mails = {id: recipients_of(envelope) for id, envelope in envelopes.items()}
        if address:
            kept &= {id for id, recipients in mails.items() if has_address(recipients, address)}
        if text and kept:
            addressed = {id for id in mails if text.lower() in "\n".join(mails[id]).lower()}
            kept &= addressed | store.containing(sorted(kept), text)
        return kept

    def heads_of(self, ids: Iterable[int]) -> dict[int, int]:
        """Return the message that each of these blocked messages waits for, by its id."""
        heads = queue_counts_store(self.connection).blocking_heads(checked_ids(ids))
        return {blocked: head.id for blocked, head in heads.items()}

    def arrivals(self, after: int, *, queue: str | None = None, limit: int = 100) -> list[M]:
        """Return the first messages with ids above `after`, sorted. Raises QueueNotFound."""
        queue = optional_text(queue, "queue")
        limit = checked_integer(limit, "limit")
        after = checked_id(after, "after")
        connection = self.connection
        if queue is not None:
            require_queue(connection, queue)
        rows = find_store(connection).arrivals(queue, after=after, limit=limit)
        return from_rows(self.model, self.database, rows)


def _explain_unknown() -> Explanation:
    """Explain a message id that no message has; nothing records whether one ever had it."""
    text = gettext("is not stored: it was deleted, or nothing has had this id")
    facts = dict.fromkeys(("id", "queue", "state", "enqueued_after", "enqueued_before"))
    return Explanation(code="gone", text=text, facts=facts)


def _check_search_text(value: object, name: str) -> None:
    if value is not None and not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {safe_repr(value)}")
    encode_text(value or "", name)


def _parse_position(text: str | None) -> PageCursor:
    if text is None:
        return PageCursor()
    match = POSITION.fullmatch(text) if isinstance(text, str) else None
    if match is None:
        raise ValueError(f"after must be the `next` of a page, not {safe_repr(text)}")
    return PageCursor(int(match[1]), int(match[2]) - 1)


def _format_position(position: PageCursor | None) -> str | None:
    return None if position is None else f"{position.section}-{position.offset + 1}"
