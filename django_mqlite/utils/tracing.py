"""Traces with OpenTelemetry, if its API is installed: the extra [otel].

An enqueue is a span, whose trace context is stored in the message's properties in the format of the
W3C. A delivery is a span of its own trace, linked to that context, because it may run much later
and several times. Names and attributes follow the semantic conventions for messaging.

`messaging.system` is `django_mqlite`, `messaging.message.id` is the sequence number, and
`messaging.message.conversation_id` is the correlation id. Deliveries add
`django_mqlite.message_id`, `django_mqlite.subject` and `django_mqlite.delivery_count`. A failed
delivery records its exception and `error.type`; raising Retry does not count as a failure.
A list is one span with `messaging.batch.message_count`, linked to the contexts of its messages.

The span of an enqueue ends when the call returns, not when the caller's transaction commits.
Without a tracer provider, nothing is stored outside a trace.
"""

import json
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cache, lru_cache, wraps
from typing import TYPE_CHECKING, Any

from ..message import MAX_PROPERTIES
from ..types import NewMessage
from .error_text import formattable, is_requested
from .foreign_code import call_guarded, run_guarded, safe_repr

if TYPE_CHECKING:
    from opentelemetry.trace import Span, SpanContext, Tracer

    from ..models import Message


MAX_LINKS = 128
"""OpenTelemetry's default limit for the links of a span."""

OF_ONE_MESSAGE = (
    "messaging.message.id", "messaging.message.conversation_id", "messaging.message.body.size",
    "django_mqlite.message_id",
)  # fmt: skip
"""The attributes that the span of a list leaves out."""

type Finish = Callable[[BaseException | None], None]


@cache
def _api() -> Any:
    """Return OpenTelemetry's modules that are used here; None if they are not installed."""
    try:
        from opentelemetry import context, trace  # noqa: PLC0415 - an extra
        from opentelemetry.trace.propagation import tracecontext  # noqa: PLC0415
    except ImportError:
        return None
    run_guarded(trace.get_tracer_provider)  # loads a provider that the environment names
    return trace, context, tracecontext.TraceContextTextMapPropagator()


def _api_if_used() -> Any:
    """Return None instead of importing an unused API, perhaps under SQLite's write lock."""
    return _api() if "opentelemetry.context" in sys.modules or _names_provider() else None


@cache
def _names_provider() -> bool:
    return "OTEL_PYTHON_TRACER_PROVIDER" in os.environ


def has_provider() -> bool:
    """Return whether spans are recorded: many projects have the API only as a dependency."""
    if (api := _api_if_used()) is None:
        return False
    # get_tracer_provider() is slow without a provider, because it searches the environment.
    return getattr(api[0], "_TRACER_PROVIDER", True) is not None


def flush_spans() -> None:
    """Export the finished spans, because a fork does not run the provider's `atexit` function."""
    if has_provider() and (flush := getattr(_api()[0].get_tracer_provider(), "force_flush", None)):
        run_guarded(flush)


def _tracer() -> Tracer:
    trace, *_ = _api()
    tracer: Tracer = trace.get_tracer("django_mqlite")
    return tracer


def with_trace(message: NewMessage, carrier: Mapping[str, str]) -> NewMessage:
    """Return the message with the result of current_trace() in its properties.

    A `traceparent` that the caller has passed is kept, and nothing is added beyond the limit.
    """
    return message._replace(properties=_with_carrier(message.properties, *carrier.items()))


@lru_cache(maxsize=16)  # the messages of a batch share their properties
def _with_carrier(text: str | None, *carrier: tuple[str, str]) -> str | None:
    properties = json.loads(text or "{}")
    if "traceparent" in properties:
        return text
    encoded = json.dumps(properties | dict(carrier), ensure_ascii=False)
    return text if len(encoded.encode()) > MAX_PROPERTIES else encoded


def current_trace() -> dict[str, str]:
    """Return `traceparent`, and `tracestate` if there is one; {} outside a trace."""
    return call_guarded(_inject, lambda error: {}) if _api_if_used() else {}


@contextmanager
def within_trace(carrier: Mapping[str, str]) -> Iterator[None]:
    """Run the block in the trace of a request that has these headers, if it has one."""
    if _api() is None:
        yield
        return
    _, context, propagator = _api()
    token = context.attach(call_guarded(lambda: propagator.extract(carrier), _no_context))
    try:
        yield
    finally:
        context.detach(token)


def _no_context(error: BaseException) -> Any:
    _, context, _ = _api()
    return context.Context()


def traced[**P, R](operation: Callable[P, R]) -> Callable[P, R]:
    """Run an operation that enqueues or publishes in a span for its queue or topic."""

    @wraps(operation)
    def call(*args: P.args, **kwargs: P.kwargs) -> R:
        if not has_provider():
            return operation(*args, **kwargs)
        destination = args[1] if len(args) > 1 else kwargs.get("queue", kwargs.get("topic"))
        span = call_guarded(lambda: _start_send(operation.__name__, destination), lambda _: None)
        if span is None:
            return operation(*args, **kwargs)
        with _current(span) as finish:
            try:
                result = operation(*args, **kwargs)
            except BaseException as error:
                finish(error)
                raise
            run_guarded(lambda: _record_message(span, result))
        return result

    return call


def _start_send(operation: str, destination: object) -> Span:
    trace, *_ = _api()
    name = destination if isinstance(destination, str) else safe_repr(destination)
    attributes = {
        "messaging.system": "django_mqlite",
        "messaging.operation.name": operation,
        "messaging.operation.type": "send",
        "messaging.destination.name": name,
    }
    return _tracer().start_span(
        f"{operation} {name}", kind=trace.SpanKind.PRODUCER, attributes=attributes
    )


def _record_message(span: Span, result: Any) -> None:
    """Record the id of a message, or the number of many."""
    if isinstance(result, list):
        span.set_attribute("messaging.batch.message_count", len(result))
    else:
        span.set_attribute("messaging.message.id", str(result.pk))


def _inject() -> dict[str, str]:
    _, context, propagator = _api()
    carrier: dict[str, str] = {}
    if context.get_current():
        propagator.inject(carrier)
    return carrier


_NO_SPAN: AbstractContextManager[Finish] = nullcontext(lambda error: None)


def delivery_span(message: Message) -> AbstractContextManager[Finish]:
    """Run the block in a span for a delivery; yield the function that records its error."""
    span = call_guarded(lambda: _start(message), lambda error: None) if has_provider() else None
    return _NO_SPAN if span is None else _current(span)


@contextmanager
def _current(span: Span) -> Iterator[Finish]:
    """Run the block in the span and end it; yield the function that records an error."""
    trace, *_ = _api()
    with trace.use_span(span, record_exception=False, set_status_on_exception=False):
        try:
            yield lambda error: run_guarded(lambda: _record(span, error))
        finally:
            run_guarded(span.end)


def _start(message: Message) -> Span:
    trace, context, _ = _api()
    return _tracer().start_span(
        f"process {message.queue}",
        context=context.Context(),
        kind=trace.SpanKind.CONSUMER,
        links=[trace.Link(origin) for origin in _origins(message)],
        attributes=_attributes(message),
    )


def _origins(message: Message) -> list[SpanContext]:
    """Return the different contexts in which the message, or those of its list, were enqueued."""
    origins = (_origin(own.properties) for own in message.delivery.members or (message,))
    by_id = {(origin.trace_id, origin.span_id): origin for origin in origins if origin is not None}
    return list(by_id.values())[:MAX_LINKS]


def _origin(properties: object) -> SpanContext | None:
    """Return the context in which the message was enqueued; None if it has none that is valid."""
    if not isinstance(properties, Mapping):
        return None
    carrier = {key: properties.get(key) for key in ("traceparent", "tracestate")}
    trace, context, propagator = _api()
    texts = {key: value for key, value in carrier.items() if isinstance(value, str)}
    extracted = propagator.extract(texts, context=context.Context())
    origin = trace.get_current_span(extracted).get_span_context()
    return origin if origin.is_valid else None


def _attributes(message: Message) -> dict[str, str | int]:
    attributes: dict[str, str | int | None] = {
        "messaging.system": "django_mqlite",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": message.queue,
        "messaging.message.id": str(message.pk),
        "messaging.message.conversation_id": message.correlation_id,
        "messaging.message.body.size": len(message.body),
        "django_mqlite.message_id": message.message_id,
        "django_mqlite.delivery_count": message.delivery_count,
        "django_mqlite.subject": message.subject,
    }
    if members := message.delivery.members:
        attributes |= dict.fromkeys(OF_ONE_MESSAGE)
        attributes["messaging.batch.message_count"] = len(members)
    return {name: value for name, value in attributes.items() if value is not None}


def _record(span: Span, error: BaseException | None) -> None:
    """Record the error of the delivery; a retry that the handler requested is none."""
    if error is None or is_requested(error):
        return
    trace, *_ = _api()
    kind = type(error)
    span.record_exception(formattable(error))
    span.set_attribute("error.type", f"{kind.__module__}.{kind.__qualname__}")
    span.set_status(trace.Status(trace.StatusCode.ERROR))
