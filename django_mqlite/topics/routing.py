"""Copy messages to the subscriptions of a topic, which are chosen outside the transaction."""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from time import thread_time
from typing import TYPE_CHECKING, Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.base import BaseDatabaseWrapper

from ..exceptions import DuplicateConflict, TopicNotFound
from ..queue.sending.enqueue import instance_of, instance_or_conflict
from ..queue.sending.enqueue_rows import store_one, store_one_or_conflict
from ..queue.support.base import checked_connection
from ..queue.support.decorator import operation
from ..transactions import write_transaction
from ..transactions.notifier import notify_after_commit
from ..transactions.outages import allow_time_for
from ..types import NewMessage
from ..utils.foreign_code import get_logger
from ..utils.formatting import printable
from .filter_costs import FilterTooCostly
from .filters import BODY_VARIABLES, FilterVariables, evaluate
from .match_counts import count_publishes
from .store import Route, topics_store

if TYPE_CHECKING:
    from ..models import Message

logger = get_logger("django_mqlite")


def routes_of(connection: BaseDatabaseWrapper, topic: str) -> list[Route]:
    """Return the subscriptions of the topic, sorted by name."""
    return topics_store(connection).routes(topic)


class Publication:
    """Items to publish, and the results of the filters that have been evaluated for them.

    publish_many() takes it in place of the items, and evaluates only the filters that it lacks.
    `max_seconds` limits the processor time of all filters together.
    """

    def __init__(self, items: Sequence[Any], *, max_seconds: float = math.inf) -> None:
        self._items = items
        self._max_seconds = max_seconds
        self._seconds = 0.0
        self._matched: dict[Route, list[int]] = {}

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)

    def lacking(self, routes: Iterable[Route]) -> list[Route]:
        """Return the routes whose filter has not been evaluated."""
        return [route for route in routes if route.filter and route not in self._matched]

    def evaluate(self, routes: Sequence[Route], messages: Sequence[NewMessage], now: int) -> None:
        """Evaluate the filters for the items' messages; log the first failure of each filter.

        Raises FilterTooCostly, because a copy that was skipped for lack of time would be lost.
        """
        matched: dict[Route, list[int]] = {route: [] for route in routes}
        failed: set[Route] = set()
        started = thread_time() - self._seconds
        for index, message in enumerate(messages):
            variables = FilterVariables(message, now)
            for route in routes:
                if _matches(route, variables, failed):
                    matched[route].append(index)
                self._seconds = thread_time() - started
                if self._seconds > self._max_seconds:
                    raise FilterTooCostly(
                        f"The filters of a topic may take at most {self._max_seconds:g} s for a "
                        "request: send fewer messages at once."
                    )
        self._matched |= matched

    def matched_by(self, route: Route) -> Sequence[int]:
        """Return the indexes of the items that the subscription gets."""
        return self._matched[route] if route.filter else range(len(self._items))

    def queues(self, routes: Iterable[Route]) -> list[list[str]]:
        """Return the queues that get a copy, for each item."""
        queues: list[list[str]] = [[] for _ in self._items]
        for route in routes:
            for index in self.matched_by(route):
                queues[index].append(route.subscription)
        return queues


def _matches(route: Route, variables: FilterVariables, failed: set[Route]) -> bool:
    try:
        return evaluate(route.filter, variables)
    except ImproperlyConfigured:
        raise
    except FilterTooCostly as error:
        logger.warning("The filter of subscription %s was stopped: %s", route.subscription, error)
        raise
    except Exception as error:  # noqa: BLE001 - a failing filter must not stop the publish
        if route not in failed:
            failed.add(route)
            # The text of an error may quote a value, and a body is never logged.
            sees_body = any(name in route.filter for name in BODY_VARIABLES)
            text = type(error).__name__ if sees_body else printable(str(error))
            logger.warning("The filter of subscription %s failed: %s", route.subscription, text)
        return False


def publish[MessageT: Message](
    using: str, model: type[MessageT], topic: str, message: NewMessage
) -> list[MessageT]:
    (copies,) = _store_copies(using, topic, [message], Publication([message]), store_one)
    notify_after_commit(checked_connection(using))
    return [instance_of(model, using, new, result) for new, result in copies]


def publish_many[MessageT: Message](
    using: str, model: type[MessageT], topic: str, messages: Sequence[NewMessage], items: object
) -> list[list[MessageT | DuplicateConflict]]:
    """Store the copies of the messages. Their `items` may have the results of the filters."""
    publication = items if isinstance(items, Publication) else Publication(messages)
    copies = _store_copies(using, topic, messages, publication, store_one_or_conflict)
    notify_after_commit(checked_connection(using))
    return [[instance_or_conflict(model, using, *copy) for copy in batch] for batch in copies]


@operation(retries=True)
def _store_copies[T](
    using: str,
    topic: str,
    messages: Sequence[NewMessage],
    publication: Publication,
    store: Callable[[Any, NewMessage, int], T],
) -> list[list[tuple[NewMessage, T]]]:
    """Store the copies of each message in one transaction; return them with their results.

    Filters run between two transactions, so other writers do not wait for them. Nothing is read
    before the first: on SQLite, a caller's transaction that has read cannot wait for the lock.
    """
    while True:
        with write_transaction(using) as (connection, now):
            if not (routes := routes_of(connection, topic)):
                raise TopicNotFound(topic, topics_store(connection).topic_names())
            if not (lacking := publication.lacking(routes)):
                queues = publication.queues(routes)
                count_publishes(connection, routes, queues, now=now)
                pairs = list(zip(messages, queues, strict=True))
                allow_time_for(connection, sum(m.size * len(names) for m, names in pairs))
                copies = ([m._replace(queue=name) for name in names] for m, names in pairs)
                return [[(new, store(connection, new, now)) for new in b] for b in copies]
        publication.evaluate(lacking, messages, now)
