"""Subscription filters: CEL expressions over a message's properties.

A filter never sees the body, except the filters of clients of the HTTP broker, whose language has
variables for it.

CEL, the Common Expression Language, has no side effects, and its only loops are macros over a
list. Nested loops and expressions that build large values are rejected, because filters run in
publish(), in the application's requests. The library `common-expression-language` compiles them; it
is installed with the extra [filters].
"""

import json
import logging
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, lru_cache, partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from ..timing import moment
from ..types import NewMessage
from ..utils.extras import describe_extra
from ..utils.foreign_code import safe_repr
from ..utils.json_walk import is_deeper_than
from .filter_costs import Budget, compiled_search
from .filter_types import may_be_boolean

EXAMPLE = 'subject == "order.paid" && properties.country == "de"'

MAX_FILTER = 4_096
MAX_TRANSLATED_FILTER = 16_384

MAX_JSON_DEPTH = 256
"""The CEL library converts a value recursively, and would overflow the stack."""

MAX_ADDITIONS = 32
"""Limit of `+`, which also joins strings and lists, so that no filter builds large values."""

MACROS = frozenset({"all", "exists", "exists_one", "existsOne", "filter"})
"""Loops over a list, with a loop variable: `subject_parts.exists(part, part == "paid")`."""

STORED_MACROS = MACROS | {"map"}
MAX_STORED_DEPTH = 4
"""Format 1 accepted map() and nested loops. Its stored filters still run, up to this depth."""

METHODS = MACROS | {
    *("contains", "endsWith", "matches", "size", "startsWith"),
    *("getDate", "getDayOfMonth", "getDayOfWeek", "getDayOfYear", "getFullYear", "getMonth"),
    *("getHours", "getMilliseconds", "getMinutes", "getSeconds"),
}
"""Functions called on a value: `subject.startsWith("order.")`."""

FUNCTIONS = frozenset(
    {
        *("bytes", "double", "duration", "dyn", "has", "int", "length", "member"),
        *("optional_member", "size", "string", "timestamp", "type", "uint"),
    }
)
"""Functions called without one: `size(subject_parts)`."""

TEXT = re.compile(
    r"""
    //[^\n]*                                                       # a comment
    | [bB]?[rR][bB]?(?:\"{3}.*?\"{3} | '{3}.*?'{3} | "[^"]*" | '[^']*')  # a raw text
    | \"{3}(?:\\.|.)*?\"{3} | '{3}(?:\\.|.)*?'{3}
    | "(?:\\.|[^"\\])*" | '(?:\\.|[^'\\])*'
    """,
    re.VERBOSE | re.DOTALL,
)
"""The parts of an expression that are not code."""

BRACKET = re.compile(
    r"(?:(?P<dot>\.?)\s*\b(?P<name>[A-Za-z_]\w*)\s*)?\((?:\s*(?P<first>\w+)\s*,)?|[\[{)\]}]"
)
"""A bracket. For a call, also its name and its first argument if that is an identifier."""


def _member(value: Mapping[str, Any], name: str) -> Any:
    if not isinstance(value, Mapping):
        raise TypeError(f"a value of type {type(value).__name__} has no members")
    return value.get(name)


OWN_FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "length": len,
    "member": _member,
    "optional_member": lambda value, name: None if value is None else _member(value, name),
}
"""Functions that CEL does not have.

`size()` counts the bytes of a text, and `length()` its characters. `member(map, name)` is null for
a missing member, and `optional_member(map, name)` also for a map that is null. They are only passed
to a filter that calls one, because a filter without them is faster.
"""

VARIABLES: Mapping[str, Callable[[NewMessage, int], object]] = {
    "subject": lambda message, now: message.subject or "",
    "subject_parts": lambda message, now: message.subject.split(".") if message.subject else [],
    "properties": lambda message, now: _properties_of(message),
    "property_keys": lambda message, now: sorted(_properties_of(message)),
    "group_id": lambda message, now: message.group_id or "",
    "correlation_id": lambda message, now: message.correlation_id or "",
    "reply_to": lambda message, now: message.reply_to or "",
    "message_id": lambda message, now: message.message_id or "",
    "content_type": lambda message, now: message.content_type or "",
    "body_size": lambda message, now: len(message.body),
    "enqueued_at": lambda message, now: moment(now),
    "visible_at": lambda message, now: moment(message.visible_from(now)),
}
"""The variables of a filter, each with the function that returns its value at the time `now`."""

BODY_VARIABLES: Mapping[str, Callable[[NewMessage, int], object]] = {
    "body_text": lambda message, now: message.body.decode(errors="replace"),
    "body_json": lambda message, now: _json_object(message),
}
"""The variables that only filters of clients of the HTTP broker have."""


def _properties_of(message: NewMessage) -> Any:
    return json.loads(message.properties or "{}")


def _json_object(message: NewMessage) -> Any:
    """Return the body if it is a JSON object, and {} otherwise. Its numbers are floats."""
    if message.content_type and "json" not in message.content_type.lower():
        return {}
    try:
        document = json.loads(message.body, parse_int=float)
    except ValueError, RecursionError:
        return {}
    is_usable = isinstance(document, dict) and not is_deeper_than(document, MAX_JSON_DEPTH)
    return document if is_usable else {}


def check_filter(expression: str, *, translated: bool = False) -> None:
    """Raise ValueError if the expression is not a valid filter; '' matches everything.

    A filter that was translated from the language of a client of the HTTP broker may be longer and
    use BODY_VARIABLES.
    """
    if not isinstance(expression, str):
        raise TypeError(f"filter must be a CEL expression, not {safe_repr(expression)}")
    limit = MAX_TRANSLATED_FILTER if translated else MAX_FILTER
    if len(expression) > limit:
        raise ValueError(f"filter must have at most {limit} characters, not {len(expression)}")
    known = VARIABLES.keys() | BODY_VARIABLES if translated else VARIABLES.keys()
    unknown = compiled(expression).names - known if expression else set()
    _check_cost(expression)
    if unknown:
        raise ValueError(
            f"filter {safe_repr(expression)} uses {', '.join(sorted(unknown)):.100}; the variables "
            f"are {', '.join(sorted(known))}."
        )
    if expression and not may_be_boolean(TEXT.sub(_blanked, expression)):
        raise ValueError(
            f"filter {safe_repr(expression)} is never true or false: write a condition, such as "
            f"{EXAMPLE}."
        )


def _blanked(text: re.Match[str]) -> str:
    """Return a space for a comment, and an empty text for a text."""
    return " " if text[0].startswith("//") else '""'


def evaluate(expression: str, variables: FilterVariables) -> bool:
    """Return whether the filter matches the message, or raise the error of the expression.

    Raises FilterTooCostly if the filter was stopped.
    """
    if not expression:
        return True
    result = compiled(expression).execute(variables)
    if not isinstance(result, bool):
        raise TypeError(f"the result is of type {type(result).__name__}, not true or false")
    return result


class FilterVariables(dict[str, Any]):
    """The values of the variables for a message, each computed when a filter uses it."""

    def __init__(self, message: NewMessage, now: int) -> None:
        super().__init__()
        self._message = message
        self._now = now

    def __missing__(self, name: str) -> Any:
        compute = VARIABLES.get(name) or BODY_VARIABLES[name]
        value = self[name] = compute(self._message, self._now)
        return value


def search_once(text: str, pattern: str) -> bool:
    """Return whether the pattern occurs in the text, without keeping it compiled."""
    return bool(_search_program().execute({"text": text, "pattern": pattern}))


@cache
def _search_program() -> Any:
    return _cel().compile("text.matches(pattern)")


def _search(budget: Budget, text: object, pattern: object) -> bool:
    if not isinstance(text, str) or not isinstance(pattern, str):
        raise TypeError("matches() takes two strings")
    budget.check_search(text, pattern)
    search = compiled_search(pattern)
    return search(text) if search else search_once(text, pattern)


def _call(function: Callable[..., Any], budget: Budget, *arguments: Any) -> Any:
    budget.spend()
    return function(*arguments)


BUDGETED: Mapping[str, Callable[..., Any]] = {
    "budget_is_spent": Budget.is_spent,
    "budgeted_matches": _search,
    **{name: partial(_call, function) for name, function in OWN_FUNCTIONS.items()},
}
"""The Python functions that a program may call; each takes the Budget first."""


@dataclass(frozen=True, slots=True)
class Filter:
    """A compiled filter, the variables that it uses, and the names in BUDGETED that it calls."""

    program: Any
    names: frozenset[str]
    functions: frozenset[str]

    def execute(self, variables: FilterVariables) -> Any:
        """Return the value of the expression for these variables."""
        values = {name: variables[name] for name in self.names}
        if not self.functions:
            return self.program.execute(values)
        budget = Budget()
        functions = {name: partial(BUDGETED[name], budget) for name in self.functions}
        try:
            return self.program.execute(_cel().Context(variables=values, functions=functions))
        finally:
            budget.raise_excess()


@lru_cache(maxsize=1_024)
def compiled(expression: str) -> Filter:
    """Return the compiled expression. Raises ValueError for invalid syntax and deep loops."""
    try:
        program = _cel().compile(expression)
    except ValueError as error:
        raise ValueError(
            f"filter {safe_repr(expression)} is not a valid CEL expression: {error!s:.300}"
        ) from error
    loops = _loops(TEXT.sub(" ", expression), max_depth=MAX_STORED_DEPTH)
    names = frozenset(program.variables()) - (loops - VARIABLES.keys())
    if (budgeted := _with_budget(expression)) != expression:
        program = _cel().compile(budgeted)
    return Filter(program, names, frozenset(BUDGETED.keys() & program.functions()))


def _with_budget(expression: str) -> str:
    """Return the expression with our matches(), and with loops that end when the time is up."""
    code = TEXT.sub(lambda text: " " * len(text[0]), expression)
    for bracket in reversed(list(BRACKET.finditer(code))):
        if bracket["name"] == "matches":
            at, addition = bracket.start("name"), "budgeted_"
        elif bracket["name"] in STORED_MACROS:
            if not bracket["first"]:
                raise ValueError(f"In a filter, {bracket['name']}() begins with a variable's name.")
            # These two loops ignore errors; the others end with one.
            ending = {"exists": "true", "all": "false"}.get(bracket["name"], "1 / 0 == 0")
            at, addition = bracket.end(), f" budget_is_spent() ? {ending} : "
        else:
            continue
        expression = expression[:at] + addition + expression[at:]
    return expression


def _check_cost(expression: str) -> None:
    """Raise ValueError for unknown functions, nested loops and too many additions."""
    code = TEXT.sub(" ", expression)
    if code.count("+") > MAX_ADDITIONS:
        raise ValueError(f"A filter has at most {MAX_ADDITIONS} additions, not {code.count('+')}.")
    for bracket in BRACKET.finditer(code):
        _check_function(bracket)
    _loops(code, max_depth=1)


def _loops(code: str, *, max_depth: int) -> set[str]:
    """Return the variables of the loops. Raises ValueError if they are nested too deeply."""
    variables: set[str] = set()
    open_brackets: list[bool] = []  # True for the bracket of a loop
    for bracket in BRACKET.finditer(code):
        if bracket[0] in (")", "]", "}"):
            open_brackets.pop()
            continue
        is_loop = bracket["name"] in STORED_MACROS
        if is_loop:
            variables.add(bracket["first"] or "")
            if sum(open_brackets) >= max_depth:
                raise ValueError(
                    f"A filter has no {bracket['name']}() inside another loop, because the costs "
                    "multiply: compare with `in`, or create two subscriptions."
                )
        open_brackets.append(is_loop)
    return variables


def _check_function(bracket: re.Match[str]) -> None:
    """Raise ValueError if the bracket calls an unknown function."""
    name = bracket["name"]
    if name is None or (name == "in" and not bracket["dot"]):
        return
    known = METHODS if bracket["dot"] else FUNCTIONS
    if name not in known:
        form = "value.{}()" if bracket["dot"] else "{}()"
        raise ValueError(
            f"A filter has no function {form.format(name)}; the functions are "
            f"{', '.join(form.format(function) for function in sorted(known))}."
        )


@cache
def _cel() -> Any:
    try:
        import cel  # noqa: PLC0415 - an extra that most projects do not need
    except ImportError as error:
        raise ImproperlyConfigured(
            f"Subscription filters need {describe_extra('filters')}. "
            "Without it a subscription gets every message (filter='')."
        ) from error
    logging.getLogger("cel").addFilter(_is_about_other_functions)
    return cel


def _is_about_other_functions(record: logging.LogRecord) -> bool:
    """The library logs each error of our functions, which may quote a body, even in a loop."""
    return not any(f"function '{name}'" in record.getMessage() for name in BUDGETED)
