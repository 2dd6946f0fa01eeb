"""Pages of message ids, from the statements that a store has for each kind of list."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from ....message.mail import MAIL_SUBJECT
from ....store.base.statement import Connection, Statement
from ....store.lookup import LOWEST_CHARACTER
from ....types import State
from ....utils.validation import MAX_INTEGER


class Criteria(NamedTuple):
    """Criteria for messages; None matches all. `text` is an id or the beginning of a subject.

    `state` is a state, or a part of one: "retrying" or "blocked", without a group and a text.
    The ids are from `first` up to but not including `end`. `tasks` are paths: with a text, of
    the tasks that it names, and without one, of the only tasks that match. With a text and a
    `recipient`, all mail follows the matches of the text, and the caller compares its recipients.
    """

    queue: str | None = None
    state: str | None = None
    group: str | None = None
    text: str | None = None
    first: int = -MAX_INTEGER - 1
    end: int = MAX_INTEGER
    tasks: tuple[str, ...] = ()
    recipient: str | None = None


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


NEWEST_FIRST = (4, 5)
"""The sections of finished messages in a list by state."""

MAIL_SECTION = 3
"""The section of all mail in a search for a text and a recipient."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Lists:
    """The statements of each kind of list; all return ids.

    `by_state` returns the rows of all states, each a section in the order locked, active,
    scheduled, deferred, dead-lettered, completed, with the section and the sort keys.
    """

    by_state: Statement
    dead_letters: Statement
    newest: Statement
    of_group: Statement
    by_identifier: Statement
    by_subject: Statement
    parts: Mapping[str, Statement]
    """The messages of a state with a property, such as retrying, in the order of their state."""
    of_tasks: Callable[[Criteria, int], list[int]]
    """Returns at most this many ids of the messages of the criteria's tasks, newest first."""
    array: Callable[[tuple[str, ...]], object]

    def find(
        self, connection: Connection, criteria: Criteria, *, limit: int, position: PageCursor
    ) -> tuple[list[int], PageCursor | None]:
        """Return the ids of one page, and the position of the next page or None."""
        sections = self._sections(criteria)
        if not sections:
            return self._page_by_state(connection, criteria, limit=limit, position=position)
        page: list[int] = []
        for number in range(position.section, len(sections)):
            section = sections[number]
            offset = position.offset if number == position.section else -1
            left = limit - len(page)
            ids = self._section_ids(connection, section, offset, limit=left + 1)
            page += ids[:left]
            if len(ids) > left:
                if left == 0:
                    return page, PageCursor(number)
                following = ids[left - 1] if section.by_id else max(offset, 0) + left
                return page, PageCursor(number, following)
        return page, None

    def _page_by_state(
        self, connection: Connection, criteria: Criteria, *, limit: int, position: PageCursor
    ) -> tuple[list[int], PageCursor | None]:
        """Return a page of one queue, one state or both; each state is a section."""
        offset = max(position.offset, 0)
        rows = self.by_state.all(
            connection,
            queue=criteria.queue,
            state=criteria.state,
            first=criteria.first,
            end=criteria.end,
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
        if part := self.parts.get(criteria.state or ""):
            return [ListSection(part, criteria._asdict())]
        if criteria.text:
            return self._by_text(criteria, criteria.text)
        if criteria.group is not None:
            return [ListSection(self.of_group, criteria._asdict(), by_id=True)]
        bounds = {"first": criteria.first, "end": criteria.end}
        if criteria.queue is None and criteria.state is None:
            return [ListSection(self.newest, bounds, by_id=True)]
        if criteria.queue is None and criteria.state == State.DEAD_LETTERED:
            return [ListSection(self.dead_letters, bounds)]
        return []

    def _by_text(self, criteria: Criteria, text: str) -> list[ListSection]:
        digits = text.removeprefix("#")
        number = int(digits) if digits.isascii() and digits.isdecimal() and len(digits) < 19 else 0
        values = criteria._asdict()
        identifiers = ListSection(self.by_identifier, values | {"number": number})
        # A task's own path is left to the section of the tasks, so that it is not read twice.
        lowest = text + LOWEST_CHARACTER if text in criteria.tasks else text
        tasks = ListSection(None, values, by_id=True)
        sections = [identifiers, tasks, ListSection(self.by_subject, values | {"lowest": lowest})]
        if criteria.recipient:  # all mail has one subject, like the messages of a task
            mail = values | {"text": MAIL_SUBJECT, "tasks": (MAIL_SUBJECT,)}
            sections.append(ListSection(None, mail, by_id=True))
        return sections

    def _section_ids(
        self, connection: Connection, section: ListSection, offset: int, *, limit: int
    ) -> list[int]:
        beginning = MAX_INTEGER if section.by_id else 0
        position = beginning if offset < 0 else offset
        if section.statement is None:
            criteria = Criteria(**section.values)
            return self.of_tasks(criteria._replace(end=min(criteria.end, position)), limit)
        tasks = self.array(section.values.get("tasks", ()))
        values = section.values | {"limit": limit, "position": position, "tasks": tasks}
        return [id for (id,) in section.statement.all(connection, **values)]
