"""Pages of message ids, from the statements that a store has for each kind of list."""

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from ....message import CELERY_RETRY
from ....message.mail import MAIL_SUBJECT
from ....store.base.statement import Statement
from ....store.base.subject import Subject
from ....store.lookup import LOWEST_CHARACTER
from ....types import State
from ....utils.validation import MAX_INTEGER


class Criteria(NamedTuple):
    """Criteria for messages; None matches all. `text` is an id or the beginning of a subject.

    `state` is a state, or a part of one: "retrying" or "blocked", without a group and a text.
    The ids are from `first` up to but not including `end`. `tasks` are paths: with a text, of
    the tasks that it names, and without one, of the only tasks that match. With a text and a
    `recipient`, all mail follows the matches of the text, and the caller compares its recipients.
    `since` is the time of the id `first`. With `is_bounded`, a search may raise FrequentSubject.
    """

    queue: str | None = None
    state: str | None = None
    group: str | None = None
    text: str | None = None
    first: int = -MAX_INTEGER - 1
    end: int = MAX_INTEGER
    tasks: tuple[str, ...] = ()
    recipient: str | None = None
    since: int = 0
    has_celery: bool = True
    is_bounded: bool = False

    @property
    def has_filter(self) -> bool:
        has_times = self.first > 0 or self.end < MAX_INTEGER
        return bool(self.queue or self.state or self.group or has_times)


class FrequentSubject(Exception):
    """A search would read too many messages of its subjects.

    `is_dense` is True if the first of them have enough matches, so that it would end early.
    """

    def __init__(self, *, is_dense: bool) -> None:
        self.is_dense = is_dense


class PageCursor(NamedTuple):
    """The position at which a page begins: a section, and an offset in it; -1 is its beginning."""

    section: int = 0
    offset: int = -1


class ListSection(NamedTuple):
    """A part of the list with its own order. With `by_id`, a position is an id, not an offset."""

    statement: Statement | None
    """None for the messages of the tasks."""
    values: dict[str, Any]
    by_id: bool = False


MAX_CANDIDATES = 20_000
"""The longest list of a queue, a state or a group in which a task's messages are looked up."""

FREQUENT = 20_000
"""The most messages of its subjects that a search reads before it tries the filters' list."""

DENSE = 100
"""If more of those messages match the filters, the index of the subjects soon fills a page."""

LAST_CHARACTER = "\U0010ffff"

OF_SUBJECTS = """FROM mqlite_messages WHERE subject >= %(lowest)s AND subject < %(highest)s
                 ORDER BY subject"""

MATCHES_FILTERS = """queue = coalesce(%(queue)s, queue) AND state = coalesce(%(state)s, state)
           AND (CAST(%(group)s AS text) IS NULL OR group_id = %(group)s)
           AND m.id + 0 >= %(first)s AND m.id + 0 < %(end)s"""

# Without Celery, the index of the scheduled messages decides, and no row is read.
IS_LISTED_RETRY = f"(delivery_count > 0 OR %(has_celery)s AND reply_to = '{CELERY_RETRY}')"

NEWEST_FIRST = (4, 5)
"""The sections of finished messages in a list by state."""

MAIL_SECTION = 3
"""The section of all mail in a search for a text and a recipient."""


class Lists(Subject, Protocol):
    """The statements of each kind of list; all return ids.

    IDS_BY_STATE returns the rows of all states, each a section in the order locked, active,
    scheduled, deferred, dead-lettered, completed, with the section and the sort keys.
    """

    IDS_BY_STATE: Statement
    DEAD_LETTER_IDS: Statement
    RETRYING_IDS: Statement
    BLOCKED_IDS: Statement
    NEWEST_IDS: Statement
    GROUP_IDS: Statement
    IDENTIFIER_IDS: Statement
    SUBJECT_IDS: Statement
    SUBJECT_IDS_AMONG: Statement
    TASK_IDS: Statement
    TASK_IDS_AMONG: Statement

    SUBJECT_COUNT: Statement = Statement(
        f"SELECT count(*) FROM (SELECT 1 {OF_SUBJECTS} LIMIT %(frequent)s + 1) AS counted"
    )

    IS_DENSE: Statement = Statement(f"""
        SELECT 1 FROM (SELECT id, queue, state, group_id {OF_SUBJECTS} LIMIT %(frequent)s) AS m
         WHERE {MATCHES_FILTERS}
         LIMIT 1 OFFSET %(dense)s
    """)

    def find(
        self, criteria: Criteria, *, limit: int, position: PageCursor
    ) -> tuple[list[int], PageCursor | None]:
        """Return the ids of one page, and the position of the next page or None."""
        sections = self._sections(criteria)
        if not sections:
            return self._page_by_state(criteria, limit=limit, position=position)
        page: list[int] = []
        for number in range(position.section, len(sections)):
            section = sections[number]
            offset = position.offset if number == position.section else -1
            left = limit - len(page)
            if page:  # the match of an id or a task must not get lost in a longer list
                section.values["is_bounded"] = False
            ids = self._section_ids(section, offset, limit=left + 1)
            page += ids[:left]
            if len(ids) > left:
                if left == 0:
                    return page, PageCursor(number)
                following = ids[left - 1] if section.by_id else max(offset, 0) + left
                return page, PageCursor(number, following)
        return page, None

    def _page_by_state(
        self, criteria: Criteria, *, limit: int, position: PageCursor
    ) -> tuple[list[int], PageCursor | None]:
        """Return a page of one queue, one state or both; each state is a section."""
        offset = max(position.offset, 0)
        rows = self.IDS_BY_STATE.all(
            self.connection,
            queue=criteria.queue,
            state=criteria.state,
            first=criteria.first,
            end=criteria.end,
            since=criteria.since,
            section=position.section,
            position=offset,
            limit=limit + 1,
        )
        page = sorted(rows)[:limit]
        # Newest first is sorted by negated ids.
        ids = [int(-row[-1] if row[0] in NEWEST_FIRST else row[-1]) for row in page]
        if len(rows) <= limit:
            return ids, None
        section = page[-1][0]
        taken = sum(row[0] == section for row in page)
        return ids, PageCursor(section, taken + (offset if section == position.section else 0))

    def _sections(self, criteria: Criteria) -> list[ListSection]:
        """Return the sections of the list; [] for messages of a queue or a state."""
        if criteria.tasks and not criteria.text:
            return [ListSection(None, criteria._asdict(), by_id=True)]
        parts = {"retrying": self.RETRYING_IDS, "blocked": self.BLOCKED_IDS}
        if part := parts.get(criteria.state or ""):
            return [ListSection(part, criteria._asdict())]
        if criteria.text:
            return self._by_text(criteria, criteria.text)
        if criteria.group is not None:
            return [ListSection(self.GROUP_IDS, criteria._asdict(), by_id=True)]
        bounds = {"first": criteria.first, "end": criteria.end}
        if criteria.queue is None and criteria.state is None:
            return [ListSection(self.NEWEST_IDS, bounds, by_id=True)]
        if criteria.queue is None and criteria.state == State.DEAD_LETTERED:
            return [ListSection(self.DEAD_LETTER_IDS, bounds)]
        return []

    def _by_text(self, criteria: Criteria, text: str) -> list[ListSection]:
        digits = text.removeprefix("#")
        number = int(digits) if digits.isascii() and digits.isdecimal() and len(digits) < 19 else 0
        values = criteria._asdict()
        identifiers = ListSection(self.IDENTIFIER_IDS, values | {"number": number})
        tasks = ListSection(None, values, by_id=True)
        sections = [identifiers, tasks, ListSection(self.SUBJECT_IDS, values)]
        if criteria.recipient:  # all mail has one subject, like the messages of a task
            mail = values | {"text": MAIL_SUBJECT, "tasks": (MAIL_SUBJECT,)}
            sections.append(ListSection(None, mail, by_id=True))
        return sections

    def _section_ids(self, section: ListSection, offset: int, *, limit: int) -> list[int]:
        beginning = MAX_INTEGER if section.by_id else 0
        position = beginning if offset < 0 else offset
        if section.statement is None:
            criteria = Criteria(**section.values)
            return self.task_ids(criteria._replace(end=min(criteria.end, position)), limit)
        tasks = self.array(section.values.get("tasks", ()))
        values = section.values | {"limit": limit, "position": position, "tasks": tasks}
        if section.statement is self.SUBJECT_IDS:
            return self._subject_ids(Criteria(**section.values), values)
        return [id for (id,) in section.statement.all(self.connection, **values)]

    def _subject_ids(self, criteria: Criteria, values: dict[str, Any]) -> list[int]:
        """Return a page of the messages whose subject begins with the text."""
        text = criteria.text or ""
        # A task's own path is left to the section of the tasks, so that it is not read twice.
        lowest = text + LOWEST_CHARACTER if text in criteria.tasks else text
        subjects = {"lowest": lowest, "highest": text + LAST_CHARACTER}
        statement, count = self.SUBJECT_IDS, self._count(subjects)
        if count > FREQUENT:
            if criteria.has_filter and (ids := self._candidates(criteria)) is not None:
                statement, values = self.SUBJECT_IDS_AMONG, values | {"ids": self.array(ids)}
            elif criteria.is_bounded:
                raise FrequentSubject(is_dense=self._is_dense(subjects, criteria))
        return [id for (id,) in statement.rows(self.connection, values | subjects)] if count else []

    def _count(self, subjects: dict[str, str]) -> int:
        return int(self.SUBJECT_COUNT.value(self.connection, **subjects, frequent=FREQUENT))

    def _is_dense(self, subjects: dict[str, str], criteria: Criteria) -> bool:
        """Ignore the times of the criteria, because the sample has the oldest messages."""
        at_any_time = Criteria(criteria.queue, criteria.state, criteria.group)
        values = at_any_time._asdict() | subjects | {"tasks": None}
        return bool(self.IS_DENSE.one(self.connection, **values, frequent=FREQUENT, dense=DENSE))

    def _candidates(self, criteria: Criteria) -> list[int] | None:
        """Return the ids that match the filters, or None if there are too many."""
        others = criteria._replace(text=None, tasks=())
        ids, following = self.find(others, limit=MAX_CANDIDATES, position=PageCursor())
        return ids if following is None else None

    def task_ids(self, criteria: Criteria, limit: int) -> list[int]:
        """Return the ids of the newest messages of the criteria's tasks.

        A task may have a million results and three dead letters, so a short list of the queue, the
        state or the group is read instead of the task's messages.
        """
        if criteria.tasks and (
            criteria.queue or criteria.state or criteria.group or criteria.since
        ):
            if (ids := self._candidates(criteria)) is not None:
                return self.task_ids_among(ids, criteria, limit)
            for path in criteria.tasks if criteria.is_bounded else ():
                subjects = {"lowest": path, "highest": path + LOWEST_CHARACTER}
                if self._count(subjects) > FREQUENT and not self._is_dense(subjects, criteria):
                    raise FrequentSubject(is_dense=False)
        return self.task_ids_by_subject(criteria, limit)

    def task_ids_among(self, ids: Sequence[int], criteria: Criteria, limit: int) -> list[int]:
        """Return what task_ids() returns, among these ids."""
        arrays = {"ids": self.array(ids), "tasks": self.array(criteria.tasks)}
        values = criteria._asdict() | arrays
        rows = self.TASK_IDS_AMONG.all(self.connection, **values)
        return sorted((id for (id,) in rows), reverse=True)[:limit]

    def task_ids_by_subject(self, criteria: Criteria, limit: int) -> list[int]:
        """Return what task_ids() returns, from the index of the subjects."""
        values = criteria._asdict() | {"limit": limit, "tasks": None}
        ids = [
            id
            for path in criteria.tasks
            for (id,) in self.TASK_IDS.all(self.connection, **values, path=path)
        ]
        return sorted(ids, reverse=True)[:limit]
