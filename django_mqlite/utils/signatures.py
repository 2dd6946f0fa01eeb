"""The signatures and type hints of users' functions, also below decorators.

A wrapper that takes `*args` or `**kwargs` may pass them on, add some or remove some, and nothing
shows which. So the function below it can name a call's arguments, but cannot prove a call wrong.
"""

import inspect
from annotationlib import Format, ForwardRef, call_evaluate_function
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncContextDecorator, ContextDecorator
from functools import lru_cache
from inspect import Parameter
from types import GenericAlias, NoneType, SimpleNamespace
from typing import (
    Annotated,
    Any,
    Literal,
    NewType,
    TypeAliasType,
    TypeVar,
    Union,
    Unpack,
    get_args,
    get_origin,
    get_type_hints,
)

from django.views.decorators.debug import sensitive_variables

from .foreign_code import call_guarded

POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
VARIADIC = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)

type Parameters = dict[str, Parameter]


def _example() -> None: ...
async def _async_example() -> None: ...


SENSITIVE_WRAPPER = sensitive_variables()(_example).__code__

_TRANSPARENT_WRAPPERS = (
    ContextDecorator()(_example).__code__,  # atomic(), override() and every @contextmanager
    ContextDecorator()(_async_example).__code__,  # their wrapper of an async function
    AsyncContextDecorator()(_async_example).__code__,
    SENSITIVE_WRAPPER,
)
"""The wrappers that pass on their arguments unchanged. Those of one decorator share their code."""


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature, even if an annotation needs a name that only type checkers import."""
    return inspect.signature(  # noqa: TID251
        function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
    )


def resolved_hint(function: Callable[..., Any], parameter: Parameter) -> Any:
    """Return the hint of a parameter of signature_of(), without aliases, NewType and Annotated.

    A missing hint is Any, and so is an item or a union that cannot be evaluated.
    """
    if parameter.annotation is Parameter.empty:
        return Any
    alone = SimpleNamespace(__annotations__={"hint": parameter.annotation})
    names = getattr(inspect.unwrap(function), "__globals__", {})
    return call_guarded(
        lambda: _resolved(get_type_hints(alone, names, format=Format.FORWARDREF)["hint"], {}),
        lambda error: Any,
    )


def _resolved(hint: Any, known: Mapping[object, Any]) -> Any:
    """`known` has the arguments of a generic alias, and Any for each alias that contains `hint`."""
    origin, arguments = get_origin(hint), get_args(hint)
    if isinstance(alias := origin or hint, TypeAliasType) and alias not in known:
        values = (_resolved(argument, known) for argument in arguments)
        inner: dict[Any, Any] = {
            **known,
            **dict(zip(alias.__type_params__, values, strict=False)),
            alias: Any,
        }
        return _resolved(call_evaluate_function(alias.evaluate_value, Format.FORWARDREF), inner)
    if isinstance(alias, TypeAliasType | TypeVar | ForwardRef | str):
        return known.get(alias, Any)
    if isinstance(hint, NewType) or origin is Annotated:
        return _resolved(arguments[0] if origin else hint.__supertype__, known)
    if {Unpack} & {*map(get_origin, arguments)}:
        return origin
    if origin is Literal or not arguments:
        return NoneType if hint is None else hint
    members = tuple(_resolved(argument, known) for argument in arguments)
    return Union[members] if origin is Union else GenericAlias(origin, members)  # noqa: UP007


def without_transparent_wrappers(function: Callable[..., Any]) -> Any:
    """Return the outermost function that may use or change the arguments of a call."""
    return inspect.unwrap(function, stop=_has_own_parameters)


def _has_own_parameters(wrapper: object) -> bool:
    is_transparent = getattr(wrapper, "__code__", None) in _TRANSPARENT_WRAPPERS
    return not is_transparent or hasattr(wrapper, "__signature__")


def is_wrapped_in(function: Any, manager_class: type) -> bool:
    """Return whether one of the outer, transparent wrappers enters such a context manager."""
    while not _has_own_parameters(function):
        if any(isinstance(cell.cell_contents, manager_class) for cell in function.__closure__):
            return True
        function = function.__wrapped__
    return False


@lru_cache(maxsize=1_024)
def parameter_lists(function: Any, takes_context: bool) -> Sequence[Parameters]:
    """Return the lists of parameters that a caller may be filling, without the context.

    The first applies if no wrapper adds an argument. The others lack the leading parameters that a
    wrapper may fill, as in `function(connection, *args)`.
    """
    function = without_transparent_wrappers(function)
    own = list(signature_of(function, follow_wrapped=False).parameters.values())
    if takes_context and own and own[0].kind in POSITIONAL:
        del own[0]
    forwards = hasattr(function, "__wrapped__") and any(p.kind in VARIADIC for p in own)
    if not forwards or hasattr(function, "__signature__"):
        return [{p.name: p for p in own}]
    lists: dict[tuple[str, ...], Parameters] = {}
    for wrapped in parameter_lists(function.__wrapped__, takes_context):
        for merged in _merged(own, wrapped):
            lists.setdefault(tuple(merged), merged)
    return list(lists.values())


def _merged(own: list[Parameter], wrapped: Parameters) -> Iterator[Parameters]:
    """Replace a wrapper's `*args` and `**kwargs` with the parameters that they can reach."""
    named = {p.name: p for p in own if p.kind not in VARIADIC}
    kinds = {p.kind for p in own}
    others = [p for p in wrapped.values() if p.name not in named]
    if Parameter.VAR_POSITIONAL not in kinds:
        others = _restricted(others, Parameter.KEYWORD_ONLY, Parameter.VAR_KEYWORD)
    elif Parameter.VAR_KEYWORD not in kinds:
        others = _restricted(others, Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL)
    for filled in range(sum(p.kind in POSITIONAL for p in others) + 1):
        merged = [*named.values(), *others[filled:]]
        merged.sort(key=lambda p: max(p.kind, Parameter.POSITIONAL_OR_KEYWORD))
        yield {p.name: p for p in merged}


def _restricted(parameters: list[Parameter], kind: Any, variadic: Any) -> list[Parameter]:
    """Return the parameters that can be filled only by position, or only by name."""
    changed = (p.replace(kind=kind) if p.kind == p.POSITIONAL_OR_KEYWORD else p for p in parameters)
    return [p for p in changed if p.kind in (kind, variadic)]


def positional_names(parameters: Parameters) -> list[str]:
    """Return the names of the parameters that positional arguments fill, in order."""
    return [name for name, p in parameters.items() if p.kind in POSITIONAL]


def has_room_for(parameters: Parameters, count: int) -> bool:
    """Return whether the parameters take this many positional arguments."""
    has_no_limit = any(p.kind == p.VAR_POSITIONAL for p in parameters.values())
    return has_no_limit or count <= len(positional_names(parameters))
