"""The cost of a call, from the function that its task declares."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from inspect import Parameter
from typing import Any

from django.db import Error

from ..limits.rates import checked_cost
from ..utils.error_text import text_of
from ..utils.signatures import VARIADIC, parameter_lists, signature_of
from .codec import bind_call, own_signature
from .compat import AnyTask, InvalidTask
from .keys import AMBIGUOUS, Arguments, own_arguments, wrapped_arguments

BY_POSITION = (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL)


def cost_of(task: AnyTask, function: Callable[..., Any], call: Arguments) -> int:
    """Call the task's cost function once, and return its result. Raises InvalidTask."""
    args, kwargs = _arguments_for(function, task, call)
    try:
        cost = function(*args, **kwargs)
    except (Error, OSError) as error:  # the call is valid, so a workflow or a schedule tries again
        error.add_note(f"Raised by the cost function of {task.name}().")
        raise
    except Exception as error:
        raise InvalidTask(
            f"The cost function of {task.name}() raised {type(error).__name__}: {text_of(error)}"
        ) from error
    try:
        return checked_cost(cost, f"The cost of this call of {task.name}()")
    except (TypeError, ValueError) as error:
        raise InvalidTask(str(error)) from error


def _arguments_for(function: Callable[..., Any], task: AnyTask, call: Arguments) -> Arguments:
    """Return the arguments that the function's parameters name, or else all, with defaults."""
    parameters = _parameters_of(function)
    by_name = parameters is not None and not any(p.kind in BY_POSITION for p in parameters.values())
    if by_name and (named := _named_arguments(parameters or {}, task, call)) is not None:
        return (), named
    bound = bind_call(task.func, *call, takes_context=task.takes_context)
    bound.apply_defaults()
    return bound.args[task.takes_context :], bound.kwargs


def _named_arguments(
    parameters: Mapping[str, Parameter], task: AnyTask, call: Arguments
) -> dict[str, Any] | None:
    """Return a value for each parameter, and the other arguments for `**`; None if one has none."""
    names = {name for name, p in parameters.items() if p.kind not in VARIADIC}
    readings = [values for _, values in wrapped_arguments(task, call) if names <= values.keys()]
    own = own_arguments(task, call)[1]
    if not (readings := readings or ([own] if names <= own.keys() else [])):
        return None
    if any([values[name]] != [readings[0][name]] for values in readings for name in names):
        raise InvalidTask(f"The cost function does not fit this call of {task.name}(): {AMBIGUOUS}")
    if len(names) < len(parameters):
        names |= readings[0].keys() - _variadic_names(task)
    return {name: readings[0][name] for name in names}


def _parameters_of(function: Callable[..., Any]) -> Mapping[str, Parameter] | None:
    with suppress(TypeError, ValueError):  # some built-in functions have no signature
        return signature_of(function).parameters
    return None


def _variadic_names(task: AnyTask) -> set[str]:
    lists = own_signature(task.func).parameters, *parameter_lists(task.func, task.takes_context)
    return {p.name for parameters in lists for p in parameters.values() if p.kind in VARIADIC}
