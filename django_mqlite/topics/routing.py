"""Decide which subscriptions get a message, outside the transaction that stores the copies."""

import math
from collections.abc import Iterable, Iterator, Sequence
from time import thread_time
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.base import BaseDatabaseWrapper

from ..types import NewMessage
from ..utils.foreign_code import get_logger
from ..utils.formatting import printable
from .filter_costs import FilterTooCostly
from .filters import BODY_VARIABLES, FilterVariables, evaluate
from .store import Route, topics_store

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
