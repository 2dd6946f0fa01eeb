"""Functions that take a list: bulk tasks, and handlers with a `size`.

The rest of the package sees such a function as one that takes a single item, so a call that runs
alone needs no special case. `queue/lists/` explains how several calls run together.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from inspect import Parameter, Signature, isawaitable, iscoroutinefunction
from typing import Any, NamedTuple, get_args

from ..exceptions import NothingHasRun, Reject
from ..timing import Duration, milliseconds
from ..utils.blame import RETURN_VALUE_REFUSED
from ..utils.signatures import parameter_lists, resolved_hint
from ..utils.validation import checked_integer

MAX_SIZE = 10_000

MAX_WAIT_MS = 24 * 3_600_000

ITEM = "item"
"""The name of the only argument of a call."""

_ATTRIBUTE = "_mqlite_list_function"


class ListRule(NamedTuple):
    """A list starts once it has `size` calls, or its oldest one has been due for `wait_ms`."""

    size: int
    wait_ms: int = 0


type QueueRules = Mapping[str | None, ListRule]
"""The rules of one queue by the paths of its bulk tasks. None stands for its plain messages."""


class ListFunction(NamedTuple):
    """The project's function, and the rule for its lists."""

    function: Callable[[list[Any]], Any]
    rule: ListRule


def list_rule(size: object, wait: Duration) -> ListRule:
    """Return the rule; raise TypeError or ValueError for an invalid argument."""
    if size is None:
        raise TypeError("a list needs a size, as in size=100, wait='2s'")
    wait_ms = milliseconds(wait, "wait")
    if wait_ms > MAX_WAIT_MS:
        raise ValueError(f"wait must be at most 24 hours, not {wait!r}")
    return ListRule(checked_integer(size, "size", maximum=MAX_SIZE), wait_ms)


def list_function_of(function: object) -> ListFunction | None:
    """Return what for_one_item() was given, or None for any other function."""
    own = getattr(function, _ATTRIBUTE, None)
    return own if isinstance(own, ListFunction) else None  # a Mock has every attribute


def declared_function(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the function as the project has written it."""
    return own.function if (own := list_function_of(function)) else function


def for_one_item(
    function: Callable[..., Any], rule: ListRule, refusal: Callable[[str], Reject]
) -> Callable[..., Any]:
    """Return a function that passes its item in a list, and returns or raises the outcome.

    Raises TypeError unless `function` can take a list as its only argument.
    """

    def only(returned: object) -> object:
        (outcome,) = outcomes_in(returned, 1, refusal)
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    def call(item: object) -> object:
        return only(function([item]))

    async def acall(item: object) -> object:
        return only(await function([item]))

    one: Any = wraps(function)(acall if iscoroutinefunction(function) else call)
    one.__signature__ = Signature([_item_parameter(function)])
    setattr(one, _ATTRIBUTE, ListFunction(function, rule))
    return one  # type: ignore[no-any-return]


def _item_parameter(function: Callable[..., Any]) -> Parameter:
    """Return the parameter for one item, with the type that the function's list has."""
    for parameters in parameter_lists(function, False):
        first, *others = [*parameters.values()] or [Parameter(ITEM, Parameter.KEYWORD_ONLY)]
        required = [p for p in others if p.default is p.empty and not _is_variadic(p)]
        if first.kind <= Parameter.VAR_POSITIONAL and not required:
            hints = get_args(resolved_hint(function, first))
            hint = hints[0] if len(hints) == 1 else Parameter.empty
            return Parameter(ITEM, Parameter.POSITIONAL_OR_KEYWORD, annotation=hint)
    raise TypeError(
        f"{getattr(function, '__qualname__', 'The function')}() must take the list as its only "
        "argument. To pass several values, make each item a dict."
    )


def _is_variadic(parameter: Parameter) -> bool:
    return parameter.kind in (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


def outcomes_in(returned: object, count: int, refusal: Callable[[str], Reject]) -> Sequence[object]:
    """Return a value or an exception for each of the `count` items of a list.

    Any other return value is refused for each item. A retry would only repeat the work.
    """
    if returned is None:
        return [None] * count
    if isinstance(returned, list | tuple):
        if len(returned) == count:
            return returned
        found = f"{len(returned):,} outcomes"
    else:
        if isawaitable(returned):
            raise NothingHasRun(returned)
        found = f"a value of type {type(returned).__name__}"
    text = f"the function returned {found} for a list of {count:,}: return None, or a list with "
    return [refusal(text + "one outcome for each item")] * count


class Items:
    """The list for the project's function, which may change it."""

    def __init__(self, items: Sequence[object]) -> None:
        self._original, self.given = items, list(items)

    def outcomes(self, returned: object, refusal: Callable[[str], Reject]) -> Sequence[object]:
        """Return outcomes_in(), unless they may follow a new order of the list."""
        before, after = list(map(id, self._original)), list(map(id, self.given))
        if returned is not None and before != after and sorted(before) == sorted(after):
            text = "the function has reordered its list, so its outcomes are ambiguous: sort a copy"
            return [refusal(text)] * len(before)
        return outcomes_in(returned, len(before), refusal)


def for_one_message(function: Callable[..., Any], rule: ListRule) -> Callable[..., Any]:
    """Return the `function` of a Handler, given a handler with a `size`."""
    return for_one_item(function, rule, _refusal)


def for_messages(function: Callable[..., Any]) -> Callable[[Sequence[Any]], Any]:
    """Return the `list_function` of a Handler, given a handler with a `size`."""

    def call(messages: Sequence[Any]) -> object:
        items = Items(messages)
        return items.outcomes(function(items.given), _refusal)

    async def acall(messages: Sequence[Any]) -> object:
        items = Items(messages)
        return items.outcomes(await function(items.given), _refusal)

    return acall if iscoroutinefunction(function) else call


def _refusal(description: str) -> Reject:
    return Reject(RETURN_VALUE_REFUSED, description)
