"""The backend for TASKS: a task is stored as a message, its result in the message's row."""

import json
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from functools import cache, cached_property, partial
from inspect import ismethod
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakSet

from django.apps import apps
from django.core.checks import CheckMessage
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import connections
from django.dispatch import receiver
from django.tasks import exceptions as framework
from django.tasks.backends.base import BaseTaskBackend

from ..conf import get_settings, read_flag
from ..exceptions import DuplicateConflict
from ..handlers.known_tasks import Enqueue
from ..handlers.lists import list_function_of
from ..handlers.middleware import in_context, without_middleware
from ..message import encode_json
from ..message.task_properties import SCOPE, is_from_outside, key_of_task
from ..queue.lookup import own_task
from ..queue.support.base import get_model
from ..recurrence import Schedule
from ..timing import milliseconds
from ..transactions import after_commit
from ..types import NewMessage
from ..utils.foreign_code import run_guarded, safe_repr
from ..utils.loop_marks import without_mark
from ..utils.validation import checked_text, suggestion_sentence
from .calls import Draft
from .catalog import defined_tasks
from .checks import check_backend, check_installed
from .codec import encoded_call
from .compat import (
    AnyTask,
    InvalidTask,
    TaskResultDoesNotExist,
    UnknownTask,
    is_observed,
    send_signal,
)
from .costs import cost_of
from .declaration import (
    KEY_FIELDS,
    check_bulk_queue,
    check_declaration,
    check_importable,
    check_wrappers,
    patterns_of,
    template_of,
)
from .eager import run_when_committed, when_committed
from .from_messages import named_task, readable_result, registered_task
from .hashed_keys import hashed_keys
from .keys import formatted_key
from .options import (
    MqliteTask,
    as_of_now,
    method_error,
    options_of,
)
from .results import MqliteTaskResult, new_result, new_result_id
from .values import Conversion

if TYPE_CHECKING:
    from ..managers import MessageManager
    from ..models import Message


DEFAULT_RESULT_TTL_MS = 7 * 24 * 3_600_000


class Drafter(NamedTuple):
    """Everything that is fixed for the calls of a task."""

    task: AnyTask
    template: NewMessage
    patterns: Mapping[str, Any]
    """The options from which each call derives a key or its cost."""
    conversion: Conversion

    def draft(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> NewMessage:
        """Return the message of a call. Errors name the argument."""
        task, template, max_bytes = self.task, self.template, get_settings().max_body_bytes
        body = encoded_call(task, args, kwargs, conversion=self.conversion, max_bytes=max_bytes)
        message = template._replace(body=body, message_id=template.message_id or new_result_id())
        return message._replace(**self._derived(args, kwargs)) if self.patterns else message

    def _derived(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        task, keys = self.task, dict[str, Any]()
        for option, pattern in self.patterns.items():
            if option == "cost":
                keys[option] = cost_of(task, pattern, (args, kwargs))
                continue
            if pattern is True:
                key, keys["equal_keys"] = hashed_keys(task, (args, kwargs), self.conversion)
            else:
                key = formatted_key(task, option, pattern, (args, kwargs), self.conversion)
                key = key_of_task(task.module_path, key) if option == "unique" else key
            field = KEY_FIELDS.get(option, option)
            keys[field] = checked_text(key, field)
        return keys


class MqliteBackend(BaseTaskBackend):
    """A task backend that uses the project's own database.

    enqueue() joins the caller's transaction on that database. OPTIONS: RESULT_TTL, a timedelta or
    seconds, how long the result of a successful task is kept (7 days); TIMEOUT, the timeout of
    tasks that set none; TYPED_ARGUMENTS, STRICT_ARGUMENTS and EAGER, which are off by default.

    With EAGER, for tests and development, the process that enqueues a call also runs it, after the
    commit, together with any messages ahead of it in its queue. It does not wait for a backoff,
    a debounce, or a pause that a task has requested. A call stays in the queue if its run_after,
    another pause or a rate delays it, and so does the tick of a schedule.
    """

    task_class: Any = MqliteTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._valid: dict[int, AnyTask] = {}
        """The last validated task of each function, by the function's id(). Tasks are frozen."""
        self._drafters: dict[object, Drafter] = {}
        """For each function, the drafter of the task that was enqueued last."""
        _backends.add(self)

    @property
    def result_ttl_ms(self) -> int:
        """RESULT_TTL in milliseconds, 0 to keep no results. Raises ImproperlyConfigured."""
        if "RESULT_TTL" not in self.options:
            return DEFAULT_RESULT_TTL_MS
        return self._duration("RESULT_TTL", minimum=0)

    @cached_property
    def timeout_ms(self) -> int | None:
        """TIMEOUT in milliseconds, or None. Raises ImproperlyConfigured."""
        timeout = self.options.get("TIMEOUT")
        return None if timeout is None or timeout is False else self._duration("TIMEOUT", minimum=1)

    def _duration(self, option: str, *, minimum: int) -> int:
        name = f"TASKS[{self.alias!r}]['OPTIONS'][{option!r}]"
        try:
            return milliseconds(self.options[option], name, minimum=minimum)
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(str(error)) from error

    def flag(self, name: str) -> bool:
        """Return an option that is True or False. Raises ImproperlyConfigured."""
        if name not in self.options:
            return False
        return read_flag(self.options[name], f"TASKS[{self.alias!r}]['OPTIONS'][{name!r}]")

    @cached_property
    def eager(self) -> bool:
        """True if the process that enqueues a task also runs it."""
        return self.flag("EAGER")

    @cached_property
    def conversion(self) -> Conversion:
        """The rules by which arguments are stored."""
        return Conversion(typed=self.flag("TYPED_ARGUMENTS"), strict=self.flag("STRICT_ARGUMENTS"))

    @property
    def served_queues(self) -> set[str]:
        """The queues that workers serve by default: QUEUES or, if empty, all declared queues."""
        return set(self.queues) or set(get_settings().queues)

    def validate_task(self, task: AnyTask) -> None:
        """Raise InvalidTask with the reason if the task cannot be enqueued with this backend."""
        if task is not self._valid.get(id(task.func)):
            if ismethod(task.func):
                raise method_error(task.func)
            self._apply_rules_of_framework(task)
            check_declaration(task)
            self._valid[id(task.func)] = task

    def _apply_rules_of_framework(self, task: AnyTask) -> None:
        """Validate as the framework does, but accept declared queues and those of bulk tasks."""
        backend = self
        if is_bulk := list_function_of(task.func) is not None:
            check_bulk_queue(task)
        if self.queues and (name := task.queue_name) not in self.queues:
            if not is_bulk and name not in (declared := get_settings().queues):
                raise InvalidTask(
                    f"Queue {name!r} is not valid for backend {self.alias!r}."
                    f"{suggestion_sentence(name, {*self.queues, *declared})} Declare it in "
                    "MQLITE['QUEUES'] and run `manage.py migrate`."
                )
            backend = copy(self)
            backend.queues = {name}
        try:
            super(MqliteBackend, backend).validate_task(task)
        except framework.InvalidTask as error:
            invalid = InvalidTask(*error.args)
            if "<locals>" in getattr(task.func, "__qualname__", ""):
                invalid.add_note("A decorator below @task must use functools.wraps().")
            raise invalid from None

    @without_mark
    def enqueue(self, task: AnyTask, args: Any, kwargs: Any) -> MqliteTaskResult:  # type: ignore[override]
        """Enqueue one call, in the caller's transaction if there is one, and return its TaskResult.

        If the queue has received the task's `message_id` within its `dedup_window`, or a call that
        is `unique` is unfinished, store nothing and return the first call's result. With
        `debounce`, that call gets the new arguments. Raises InvalidTask, a TypeError or ValueError
        that names the argument, or an error of Message.objects.enqueue(), each before anything is
        written.
        """
        drafter = self.drafter(task)
        new, manager = drafter.draft(args, kwargs), message_manager()
        if drafter.template.message_id is not None:
            check_dedup_window(manager, task)
        result = self.stored_result(manager, drafter.task, manager.enqueue(new.queue, new))
        if self.eager:
            run_when_committed(manager.database, [result])
        return result

    def prepare(self, task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Enqueue:
        """Check one call, and return the function that enqueues it with additional properties."""
        drafter = self.drafter(task)
        new = drafter.draft(args, kwargs)

        def enqueue(using: str, properties: Mapping[str, str], key_suffix: str = "") -> Message:
            if new.is_bulk and key_suffix:  # so that the ticks of one tenant share a list
                properties = {**properties, SCOPE: key_suffix}
            merged = encode_json({**json.loads(new.properties or "{}"), **properties}, "properties")
            manager = without_middleware(message_manager().db_manager(using))
            id = drafter.template.message_id or new_result_id()  # each tick has its own result
            call = in_context(
                new._replace(properties=merged, message_id=id), properties, key_suffix
            )
            message = manager.enqueue(new.queue, call)
            if not message.duplicate:
                result = self.stored_result(manager, drafter.task, message)  # sends task_enqueued
                if self.eager and "schedule" not in properties:  # a tick would block its worker
                    run_when_committed(using, [result])
            return message

        return enqueue

    @without_mark
    def enqueue_many(self, task: AnyTask, drafts: Iterable[Draft]) -> list[MqliteTaskResult]:
        """Enqueue all calls or none, in one statement, and return their TaskResults in order."""
        manager, drafter = message_manager(), self.drafter(task)
        if options_of(task).message_id is not None:
            raise InvalidTask(
                "enqueue_many() cannot use a message_id, because it identifies one call: "
                "use enqueue() or enqueue_tasks()."
            )
        stored = manager.enqueue_many(
            task.queue_name,
            [drafter.draft(draft.args, draft.kwargs) for draft in _checked_drafts(drafts)],
        )
        results = self._stored_results(manager, drafter.task, list(without_conflicts(stored)))
        if self.eager:
            run_when_committed(manager.database, results)
        return results

    @without_mark
    def get_result(self, result_id: str) -> MqliteTaskResult:
        """Return the TaskResult with this id. Raises TaskResultDoesNotExist.

        If this code does not have the task, calling `result.task.func` raises UnknownTask.
        """
        message = own_task(message_manager().database, str(result_id))
        if message is None:
            raise TaskResultDoesNotExist(result_id)
        return readable_result(message)

    def check(self, **kwargs: Any) -> list[CheckMessage]:
        """Return the errors in this entry of TASKS."""
        return check_backend(self)

    def drafter(self, task: AnyTask) -> Drafter:
        """Return the drafter of the task for an enqueue at this moment. Raises InvalidTask."""
        drafter = self._drafters.get(task.func)
        if drafter is None or drafter.task is not task:
            drafter = self._new_drafter(as_of_now(task))
            if task.run_after is None:  # a delay starts now, and a naive time depends on the zone
                self._drafters[task.func] = drafter
        return drafter

    def _new_drafter(self, task: AnyTask) -> Drafter:
        self.validate_task(task)
        check_importable(task)
        check_wrappers(task)
        _ = self.eager  # an invalid value raises before anything is written
        options = options_of(task)
        template = template_of(task, options, self.alias)
        return Drafter(task, template, patterns_of(task, options), self.conversion)

    def stored_result(
        self, manager: MessageManager[Message], task: AnyTask, message: Message
    ) -> MqliteTaskResult:
        """Return the result of a stored message, or of the first call that it repeats.

        Sends task_enqueued for a new one after commit.
        """
        if message.duplicate:
            return self._first_result(manager, message)
        result = new_result(message, task, self.alias)
        self._send_when_committed(str(message._state.db), [result])
        return result

    def _stored_results(
        self, manager: MessageManager[Message], task: AnyTask, messages: Sequence[Message]
    ) -> list[MqliteTaskResult]:
        """Do what stored_result() does, for messages that may repeat each other."""
        new = {m.id: new_result(m, task, self.alias) for m in messages if not m.duplicate}
        if new:
            self._send_when_committed(str(messages[0]._state.db), new.values())
        if len(new) == len(messages):
            return list(new.values())
        return [self._first_result(manager, m) if m.duplicate else new[m.id] for m in messages]

    def _send_when_committed(self, using: str, results: Iterable[MqliteTaskResult]) -> None:
        # In a transaction, a receiver may still connect before the commit.
        if connections[using].in_atomic_block or is_observed("task_enqueued"):
            later = when_committed if self.eager else after_commit
            later(using, partial(self._send_enqueued, results))

    def _send_enqueued(self, results: Iterable[MqliteTaskResult]) -> None:
        if is_observed("task_enqueued"):
            for result in results:
                run_guarded(partial(send_signal, "task_enqueued", type(self), result))

    def _first_result(
        self, manager: MessageManager[Message], duplicate: Message
    ) -> MqliteTaskResult:
        if "state" not in duplicate.get_deferred_fields():  # otherwise only its id is known
            return readable_result(duplicate)
        first = manager.model.unscoped.using(manager.database).filter(pk=duplicate.pk).first()
        if first is None:
            raise TaskResultDoesNotExist(
                f"{duplicate.message_id!r} was already enqueued within the dedup_window of queue "
                f"{duplicate.queue!r}; that call was cancelled, or its result is no longer kept."
            )
        return readable_result(first)


_backends: WeakSet[MqliteBackend] = WeakSet()


@receiver(setting_changed)
def _forget_valid_tasks(**kwargs: Any) -> None:
    _message_model.cache_clear()
    for backend in list(_backends):
        backend._valid.clear()  # noqa: SLF001
        backend._drafters.clear()  # noqa: SLF001


def message_manager() -> MessageManager[Message]:
    """Return the manager for the database that messages are written to, also for reading.

    Raises ImproperlyConfigured if the app is not installed.
    """
    return _message_model().objects


@cache
def _message_model() -> type[Message]:
    try:
        model: type[Message] = apps.get_model("django_mqlite", "Message")
    except LookupError:
        (error,) = check_installed()
        raise ImproperlyConfigured(f"{error.msg} {error.hint}") from None
    return model


def prepare_call(schedule: Schedule) -> Enqueue:
    """Check the call that a schedule makes, and return the function that enqueues it.

    Raises UnknownTask, InvalidTask, or an error that names the argument.
    """
    task = registered_task(schedule.task or "")
    changes = {"queue_name": schedule.queue, **schedule.options}
    task = task.using(**{name: value for name, value in changes.items() if value is not None})
    backend = task.get_backend()
    if not isinstance(backend, MqliteBackend):
        raise InvalidTask(
            f"Schedule {schedule.name!r} cannot enqueue {schedule.task}: the task's backend is "
            f"{type(backend).__name__} ({task.backend!r}), and not MqliteBackend."
        )
    return backend.prepare(task, list(schedule.args), dict(schedule.kwargs))


def check_dedup_window(manager: MessageManager[Message], task: AnyTask) -> None:
    """Require a deduplication window for a `message_id`, so that no two messages have the id."""
    if getattr(task, "message_id", None) is None:
        return
    queue = task.queue_name
    stored = get_model("Queue").objects.using(manager.database).filter(name=queue)
    if stored.values_list("dedup_window_ms", flat=True).first() == 0:
        raise InvalidTask(
            f"Queue {queue!r} has no dedup_window, which message_id needs: set one in "
            "MQLITE['QUEUES'] and run `manage.py migrate`."
        )


class InvalidCall(InvalidTask, ValueError):
    """An InvalidTask that the admin and the commands catch as a ValueError."""


def check_placement(using: str, message: Message) -> None:
    """Raise InvalidTask unless the queue and the priority of a stored call are valid for it."""
    properties = message.properties
    # This code may lack the task. Any function will do, except in the queue of a bulk task.
    own = (task.func for task in defined_tasks() if task.queue_name == message.queue)
    try:
        task: AnyTask = MqliteTask(
            func=next(filter(list_function_of, own), check_placement),
            backend=properties.get("backend", "default"),
            queue_name=message.queue,
            priority=message.priority,
            message_id=properties.get("first_queue"),
            run_after=None,
            takes_context=False,
        )
        check_dedup_window(message_manager().db_manager(using), task)
        if is_from_outside(message):
            named_task(message)
    except (InvalidTask, UnknownTask, ImproperlyConfigured) as error:
        raise InvalidCall(f"#{message.pk} cannot be rescheduled: {error}") from error


def _checked_drafts(drafts: Iterable[Draft]) -> list[Draft]:
    drafts = list(drafts)
    for draft in drafts:
        if not isinstance(draft, Draft):
            raise TypeError(
                "enqueue_many() of a task takes objects of django_mqlite.task_backend.Draft, "
                f"not {safe_repr(draft)}"
            )
    return drafts


def without_conflicts[T](stored: Iterable[T | DuplicateConflict]) -> Iterable[T]:
    """Yield the stored messages or rows; raise the first DuplicateConflict."""
    for message in stored:
        if isinstance(message, DuplicateConflict):
            raise message
        yield message
