"""Browse, find and explain messages. Reads only."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING, Any

from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models import Func, Q
from django.db.models.functions import Length
from django.utils.translation import gettext

from ...columns import Stored
from ...extensions.tasks import extension_for
from ...message import CELERY
from ...message.former_names import all_paths
from ...message.mail import has_address, recipients_of
from ...queue.selection.documents import any_of
from ...queue.selection.texts import check_search_length
from ...queue.selection.texts import containing as contains
from ...queue.support.base import checked_connection, from_rows, get_model, require_queue
from ...queue.support.conditions import without_index
from ...queue.support.message_ids import sequence_number
from ...queue.support.states import BLOCKED, NOT_DUE, RETRYING, WAITING, state_name
from ...queue.support.task_names import IS_TASK, AnyTask, of_task, searched_tasks, task_path
from ...store import for_connection
from ...tenants.conditions import OfTenant, schema_of
from ...tenants.name_field import in_any_tenant
from ...tenants.names import separates_names
from ...timing import epoch_ms
from ...types import Explanation, Page, State
from ...utils.foreign_code import safe_repr
from ...utils.validation import (
    MAX_INTEGER,
    checked_id,
    checked_ids,
    checked_integer,
    encode_text,
    optional_text,
)
from ..store.find import find_store
from ..store.find.lists import LAST_CHARACTER, MAIL_SECTION, Criteria, FrequentSubject, PageCursor
from ..store.queue_counts import queue_counts_store
from .explain.message import explain
from .plain_states import page_of, waiting_parts
from .shown_calls import calls_showing

if TYPE_CHECKING:
    from ...models import Message

MAX_SEARCHED = 10_000
"""Maximum messages whose contents are searched for one page."""
MAX_SEARCHED_BYTES = 32 * 1024 * 1024
"""The bytes of bodies after which the search for one page stops."""
MIN_SEARCH_BATCH = 100
"""Messages that are searched before their bytes are counted."""
MAX_COMPARED = 500
"""Messages that one query searches. For more, PostgreSQL's JIT would take seconds to compile it."""

BY_FILTERS = "f"
"""The prefix of a position in the list of a search's filters."""


POSITION = re.compile(r"([0-9]{1,9})-([0-9]{1,18})")


def _optional_state(state: Any) -> str | None:
    """Return None or the name of a state; raise ValueError for other values."""
    if state is not None and not (isinstance(state, str) and state in set(State)):
        raise ValueError(f"state must be one of {', '.join(State)}, not {safe_repr(state)}")
    return state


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
        super().__init__(Stored("errors"))

    def as_postgresql(self, compiler: Any, connection: BaseDatabaseWrapper, **context: Any) -> Any:
        """Return the JSON of a text with U+0000, which PostgreSQL cannot decode."""
        message = "(%(expressions)s -> -1 -> 'message')"
        template = (
            f"CASE WHEN strpos({message}::text, '\\u0000') > 0 THEN {message}::text "
            f"ELSE {message} #>> '{{}}' END"
        )
        return self.as_sql(compiler, connection, template=template, **context)


def browse[M: models.Model](
    messages: models.QuerySet[M], queue: str, *, state: str | None, **bounds: int
) -> list[M]:
    """Return some of a manager's messages."""
    connection, state = checked_connection(messages.db), _optional_state(state)
    if schema_of(messages) is None:
        rows = find_store(connection).browse(queue, state=state, **bounds)
        page = from_rows(messages.model, messages.db, rows)
    else:
        page = _browse_own(messages.filter(Q(state=state) if state else Q(), queue=queue), **bounds)
    if not page:
        require_queue(connection, queue)
    return page


def _browse_own[M: models.Model](
    messages: models.QuerySet[M], *, from_id: int, limit: int, max_bytes: int
) -> list[M]:
    first = messages.filter(pk__gte=from_id).order_by("pk")
    sizes = first.values_list(Length("body"), flat=True)[:limit]
    return list(first[: sum(before < max_bytes for before in [0, *accumulate(sizes)][:-1])])


def explain_by_id(using: str, id: int | str, *, quote_errors: bool) -> Explanation:
    connection = checked_connection(using)
    number = sequence_number(connection, id)
    if number is None:
        return _explain_unknown()
    id = number if isinstance(id, str) else id  # the explanation names any number unchanged
    return explain(connection, id, quote_errors=quote_errors)


def find(  # noqa: PLR0913 - criteria, and a page
    messages: models.QuerySet[Any],
    *,
    queue: str | None,
    state: str | None,
    group: str | None,
    task: AnyTask | str | None,
    text: str | None,
    match_recipients: bool,
    containing: str | None,
    since: datetime | None,
    until: datetime | None,
    among: models.QuerySet[Any] | None,
    limit: int,
    after: str | None,
    is_scoped: bool,
) -> Page:
    """Return a page of a search. `messages` are all those of the manager."""
    limit = checked_integer(limit, "limit")
    state = None if state is None else state_name(state)
    if state in (RETRYING, BLOCKED) and (group is not None or text):
        raise ValueError(f"state {state!r} cannot be combined with a group or a text")
    queue = optional_text(queue, "queue")
    group = optional_text(group, "group")
    _check_search_text(text, "text")
    _check_search_text(containing, "containing")
    check_search_length(containing or "", "containing")
    among = _checked_among(messages, among)
    connection = checked_connection(messages.db)
    _check_queue(connection, queue)
    first, end = ids_enqueued(messages.db, since, until)
    is_by_tenant = schema_of(messages) is not None or (group is not None and separates_names())
    if group is not None and separates_names():  # each tenant stores it under another name
        of_group = Q(group_id=group) if is_scoped else in_any_tenant("group_id", group)
        among, group = (messages if among is None else among).filter(of_group), None
    if is_by_tenant and among is not None and not (text or containing):
        rows = _filtered(among, queue, state, task_path(connection, task))
        return page_of([rows.filter(pk__gte=first, pk__lt=end)], limit=limit, after=after)
    if state in (WAITING, NOT_DUE):
        rows = messages if among is None else among
        if state == WAITING and not (group or task or text or containing or since or until):
            parts = waiting_parts(rows if queue is None else rows.filter(queue=queue))
            return page_of(parts, limit=limit, after=after)  # indexes serve it
        state, among = None if state == WAITING else State.SCHEDULED, rows.filter(state=state)
    path, named = task_path(connection, task), searched_tasks(connection, text)
    if path and text:
        among = (messages if among is None else among).filter(of_task(path))
    tasks = all_paths(path) if path and not text else named.paths
    wants_mail = bool(match_recipients and text and "@" in text)
    criteria = Criteria(queue, state, group, text or None, first, end, tasks)._replace(
        since=epoch_ms(since) if since else 0,
        has_celery=extension_for(CELERY) is not None,
        # Messages leave the other states quickly, so a continued search could skip some.
        is_bounded=after is None and not wants_mail and state in (None, State.COMPLETED),
    )
    limit = min(limit, MAX_INTEGER - 1)  # one more is read, for the next page
    page = _page(messages, criteria, containing or "", among, limit=limit, after=after)
    if wants_mail and page.next is None:
        criteria, left = criteria._replace(recipient=text), limit - len(page.ids)
        position = max(_parse_position(after), PageCursor(MAIL_SECTION))
        mail = _search(
            messages.db, criteria, containing or "", among, limit=left, position=position
        )
        page = replace(mail, ids=tuple(dict.fromkeys(page.ids + mail.ids)))
    return replace(page, may_omit_tasks=True) if named.may_omit_tasks else page


def _checked_among(messages: models.QuerySet[Any], among: object) -> models.QuerySet[Any] | None:
    """Return the messages to search among. The store's lists have those of all tenants."""
    if among is not None and not isinstance(among, models.QuerySet):
        raise TypeError(f"among must be a QuerySet of messages, not {safe_repr(among)}")
    if schema_of(messages) is None:
        return among
    return messages if among is None else OfTenant.restrict(among)


def _check_queue(connection: BaseDatabaseWrapper, queue: str | None) -> None:
    if queue is not None:
        require_queue(connection, queue)


def _filtered(
    messages: models.QuerySet[Any], queue: str | None, state: str | None, path: str | None
) -> models.QuerySet[Any]:
    given = {name: value for name, value in [("queue", queue), ("state", state)] if value}
    order = ["-finished_at"] * (state == State.DEAD_LETTERED)
    return messages.filter(of_task(path) if path else Q(), **given).order_by(*order, "-pk")


def ids_enqueued(using: str, since: datetime | None, until: datetime | None) -> tuple[int, int]:
    """Return the first id of the messages enqueued from `since`, and the first from `until`.

    Without a time, it is the lowest or the highest possible id.
    """
    bounds = [-MAX_INTEGER - 1, MAX_INTEGER]
    for index, (name, at) in enumerate((("since", since), ("until", until))):
        if at is not None:
            if not isinstance(at, datetime):
                raise TypeError(f"{name} must be a datetime, not {safe_repr(at)}")
            bounds[index] = find_store(checked_connection(using)).first_id_since(epoch_ms(at))
    return bounds[0], bounds[1]


def _page(
    messages: models.QuerySet[Any],
    criteria: Criteria,
    containing: str,
    among: models.QuerySet[Any] | None,
    *,
    limit: int,
    after: str | None,
) -> Page:
    """Return a page. For frequent subjects, the first page chooses the list of the filters."""
    text, tasks = criteria.text, criteria.tasks
    read = partial(_page, messages, containing=containing, limit=limit)
    if (text or tasks) and isinstance(after, str) and after.startswith(BY_FILTERS):
        condition = text_condition(text, tasks) if text else of_task(tasks[-1])
        among = (messages if among is None else among).filter(condition)
        page = read(criteria._replace(text=None, tasks=()), among=among, after=after[1:])
        return replace(page, next=page.next and BY_FILTERS + page.next)
    position, store = _parse_position(after), find_store(checked_connection(messages.db))
    try:
        if containing or among is not None:
            return _search(messages.db, criteria, containing, among, limit=limit, position=position)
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
    using: str,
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
    connection = checked_connection(using)
    store, lookup = find_store(connection), for_connection(connection).lookup
    matching: list[int] = []
    searched = read_bytes = 0
    batch = max(MIN_SEARCH_BATCH, limit)
    while True:
        ids, following = store.find(criteria, limit=batch, position=position)
        size = lookup.total_bytes(ids) if text or criteria.recipient else 0
        if size > 2 * MAX_SEARCHED_BYTES and len(ids) > 1:  # each may be a mail of 50 MB
            batch = len(ids) // 2
            continue
        kept = _matching(connection, ids, text, among, criteria.recipient)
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
    connection: BaseDatabaseWrapper,
    ids: Sequence[int],
    text: str,
    among: models.QuerySet[Any] | None,
    address: str | None,
) -> set[int]:
    if text and len(ids) > MAX_COMPARED:
        parts = (ids[start : start + MAX_COMPARED] for start in range(0, len(ids), MAX_COMPARED))
        return {id for part in parts for id in _matching(connection, part, text, among, address)}
    store, kept = find_store(connection), set(ids)
    if text:
        messages = get_model("Message").unscoped.using(connection.alias) if among is None else among
        stored = dict.fromkeys([text, text.replace('": ', '":')])  # a page indents JSON
        shown = Q(pk__in=calls_showing(connection.alias, ids, text))
        among = messages.filter(any_of(map(contains, stored)) | shown)
    if among is not None:
        kept &= set(without_index(among).filter(pk__in=ids).values_list("pk", flat=True))
    if address and kept:
        envelopes = store.envelopes(sorted(kept)).items()
        kept = {id for id, envelope in envelopes if has_address(recipients_of(envelope), address)}
    return kept


def heads_of(using: str, ids: Iterable[int]) -> dict[int, int]:
    """Return the message that each of these blocked messages waits for, by its id."""
    heads = queue_counts_store(checked_connection(using)).blocking_heads(checked_ids(ids))
    return {blocked: head.id for blocked, head in heads.items()}


def arrivals(
    using: str, after: int, *, queue: str | None = None, limit: int = 100
) -> list[Message]:
    """Return the first messages with ids above `after`, sorted. Raises QueueNotFound."""
    queue = optional_text(queue, "queue")
    limit = checked_integer(limit, "limit")
    after = checked_id(after, "after")
    connection = checked_connection(using)
    _check_queue(connection, queue)
    rows = find_store(connection).arrivals(queue, after=after, limit=limit)
    return from_rows(get_model("Message"), using, rows)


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
