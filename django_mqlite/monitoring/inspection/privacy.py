"""Find the sensitive names and the fixed texts in the code of a task.

A reason, or the name of a step or an event, can be made from the arguments, as `f"mail-{email}"`
is. It is *fixed*, and so no secret, if the package has chosen it, or if the module of the task
has it as a literal, as in `flow.sleep("pause", 60)`.
"""

import ast
import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache
from types import ModuleType
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.models import F
from django.utils.translation import gettext
from django.views.decorators import debug

from ...conf import get_settings
from ...exceptions import MqliteError
from ...handlers import get_handlers
from ...handlers.lists import ITEM, declared_function
from ...handlers.periodic import all_schedules, import_errors
from ...message import CELERY, TASK
from ...message.former_names import all_paths
from ...queue.support.base import get_model
from ...queue.support.task_names import IS_TASK, OfTask, function_of, import_task_of, stored_tasks
from ...types import UNFINISHED
from ...utils.formatting import TASK_TYPES
from ...utils.outlines import spec_of
from ...utils.signatures import SENSITIVE_WRAPPER, signature_of
from ...utils.validation import is_dotted_path
from ..statistics.task_stats import defined_tasks

OWN_REASONS = frozenset({
    "AppRequested", "Cancelled", "Compensated", "ContentDisallowed", "CostTooHigh", "Discarded",
    "InDoubt", "InstanceDoesNotExist", "InvalidRateLimit", "InvalidTimeLimit", "MailRefused",
    "MailUnconfirmed", "MaxDeliveryCountExceeded", "MessageTooLarge", "NotATask", "NotRetried",
    "Rejected", "RetryNotSent", "ReturnValueRefused", "StepFailed", "TTLExpired", "TaskFailed",
    "TimeLimitExceeded", "UnknownTask", "UnknownTenant", "Unreadable", "WaitTimeout", "WorkerLost",
    "WorkflowError",
})  # fmt: skip

NAMING_CALLS = {
    "Reject", "__init__", "atomic_step", "call", "gather", "receive", "reject", "sleep", "step",
    "version", "wait",
}  # fmt: skip
"""The calls that take a reason or a name. A subclass of Reject passes its own to `__init__`."""

_rules = ContextVar[tuple[Callable[..., bool], ...]]("mqlite_reader", default=())


def is_fixed(text: str, content_type: str | None, name: str | None) -> bool:
    """Return whether a reason or a name is fixed. `name` is the task, or else the queue."""
    if text in OWN_REASONS:
        return True
    function = None
    if content_type in TASK_TYPES:
        function = function_of(name or "", content_type)
    else:
        with suppress(MqliteError):
            function = getattr(get_handlers().get(name or ""), "function", None)
    module = function and inspect.getmodule(inspect.unwrap(function))
    return bool(module and text in _literals(module))


def hidden() -> str:
    """Return the word that replaces a text within a sentence."""
    return f"({gettext('hidden')})"


def if_fixed(text: str, content_type: str | None, name: str | None) -> str:
    """Return the text for a reader who may not see arguments."""
    return text if is_fixed(text, content_type, name) else hidden()


@contextmanager
def reader_sees(rule: Callable[[str | None, str | None], bool]) -> Iterator[None]:
    """Limit quoted() to the calls whose content type and task satisfy the rule."""
    token = _rules.set((*_rules.get(), rule))
    try:
        yield
    finally:
        _rules.reset(token)


def quoted(text: str, content_type: str | None, name: str | None) -> str:
    """Return a reason or a name for a sentence, as the present reader may see it."""
    is_seen = all(rule(content_type, name) for rule in _rules.get())
    return text if is_seen else if_fixed(text, content_type, name)


@lru_cache(maxsize=256)
def _literals(module: ModuleType) -> frozenset[str]:
    """Return only reasons and names, because another literal may be the value of an argument."""
    try:
        tree = ast.parse(inspect.getsource(module))
    except OSError, SyntaxError, TypeError:
        return frozenset()
    calls = (node for node in ast.walk(tree) if isinstance(node, ast.Call))
    values = (value for call in calls for value in _naming_arguments(call))
    return frozenset(str(value.value) for value in values if isinstance(value, ast.Constant))


def _naming_arguments(call: ast.Call) -> list[ast.expr]:
    name = getattr(call.func, "attr", None) or getattr(call.func, "id", None)
    if name not in NAMING_CALLS:
        return []
    named = [keyword.value for keyword in call.keywords if keyword.arg in ("name", "reason")]
    return [*(call.args if name == "receive" else call.args[:1]), *named]


def has_masks() -> bool:
    """Return whether the settings mask all content, so that nobody may search in it."""
    settings = get_settings()
    return bool(settings.admin_masked_keys or settings.admin_body)


def masks_any(using: str) -> bool:
    """Return whether the settings or any task mask something."""
    with suppress(ImproperlyConfigured, MqliteError):  # the system checks report those
        if any(is_masked_task(s.task) for s in all_schedules().values() if s.task):
            return True
    return has_masks() or bool(sensitive_tasks(using))


def masks_any_in(using: str, queue: str) -> bool:
    """Return whether the settings, or a task or an unfinished call of the queue, mask something."""
    marked = sensitive_tasks(using)
    if has_masks() or any(t.queue == queue and t.path in marked for t in defined_tasks().values()):
        return True
    calls = get_model("Message").unscoped.using(using).filter(OfTask(F("subject"), [*marked]))
    return any(calls.filter(queue=queue, state=state).exists() for state in UNFINISHED)


def is_masked(content_type: str | None, task: str | None) -> bool:
    """Return whether the settings or the task itself may mask a part of its calls."""
    return has_masks() or bool(sensitive_names(content_type, task))


def is_masked_task(task: str) -> bool:
    """Return is_masked() for the target of a schedule, which may be a task of any kind."""
    return is_masked(CELERY if function_of(task, CELERY) else TASK, task)


def sensitive_names(content_type: str | None, task: str | None) -> set[str]:
    """Return the names that a task marks with Django's sensitive_variables().

    `kwargs` stands for a marked `**` parameter, because the body has those arguments under it.
    """
    if not task or content_type not in TASK_TYPES:
        return set()
    if not (function := function_of(task, content_type)):
        return {"args", "kwargs"} if _is_in_unloaded_module(task) else set()
    if not (marks := list(_marks(function))):
        return set()
    parameters = signature_of(declared := declared_function(function)).parameters
    names = {name for mark in marks for name in mark or parameters}
    if declared is not function and not names.isdisjoint(parameters):
        names.add(ITEM)  # the argument of a bulk task's call is an item of the marked list
    has_rest = any(p.kind == p.VAR_KEYWORD and p.name in names for p in parameters.values())
    return names | {"kwargs"} if has_rest else names


def _is_in_unloaded_module(task: str) -> bool:
    """Return whether a missing task may be defined in a module that is not loaded.

    Any broken module may define it, because a former name or a Celery task's name can be any text.
    """
    module = task.rpartition(".")[0]
    if module == "celery":  # its own tasks, such as celery.chord
        return False
    is_standard = module.partition(".")[0] in sys.stdlib_module_names  # as in "email.send"
    if module not in sys.modules and not is_standard and is_dotted_path(module) and spec_of(module):
        return True
    with suppress(ImproperlyConfigured, MqliteError):
        return bool(import_errors(of_any_module=True))
    return True


def sensitive_tasks(using: str) -> dict[str, set[str]]:
    """Return the marked names of each task that is in a task module or has stored calls."""
    tasks = defined_tasks().values()
    content_types: dict[str, str | None] = {
        path: task.content_type for task in tasks for path in all_paths(task.path)
    }
    calls = get_model("Message").unscoped.using(using).filter(IS_TASK).order_by()
    for path in stored_tasks(connections[using]) - content_types.keys():
        for call in calls.filter(subject=path).only("content_type", "subject", "properties")[:1]:
            import_task_of(call)
            content_types[path] = call.content_type
    marks = {path: sensitive_names(kind, path) for path, kind in content_types.items()}
    return {path: names for path, names in marks.items() if names}


def _marks(function: Any) -> Iterator[tuple[str, ...]]:
    """Yield the arguments of each sensitive_variables(), for which Django has no public API."""
    code = None
    while function:
        if (code := getattr(function, "__code__", None)) is SENSITIVE_WRAPPER:
            yield function.__closure__[code.co_freevars.index("variables")].cell_contents
        function = getattr(function, "__wrapped__", None)
    of_coroutines = vars(debug)["coroutine_functions_to_sensitive_variables"]
    if code and (mark := of_coroutines.get(hash(f"{code.co_filename}:{code.co_firstlineno}"))):
        yield () if mark == "__ALL__" else mark
