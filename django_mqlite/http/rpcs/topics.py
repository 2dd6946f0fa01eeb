"""Subscribe, Unsubscribe, ListSubscriptions and TestFilter."""

from django.core.exceptions import ImproperlyConfigured

from ... import timing
from ...conf import get_settings
from ...exceptions import MessageTooLarge
from ...message import new_message
from ...topics.filters import FilterVariables, check_filter, evaluate
from ...types import patterns_of
from .. import wire
from ..errors import Refusal
from ..expr.parser import translate
from ..rights import denied, is_listed
from ..wire import EmptyResponse, OkResponse, Request, Response
from .context import Context, new_name, queue_of
from .send import HELLO, plain_options
from .services import ADMIN_SERVICE, OWN_SERVICE, rpc


class Filter(Request):
    expr: str = ""


class SubscribeRequest(Request):
    topic: str = ""
    name: str = ""
    filter: Filter | None = None


@rpc(
    ADMIN_SERVICE + "Subscribe",
    "manage",
    names=["topic", "name"],
    threads="slow",
    example={"topic": "events", "name": "audit", "filter": {"expr": 'subject startsWith "order."'}},
)
def subscribe(request: SubscribeRequest, context: Context) -> EmptyResponse:
    """Subscribe a queue to a topic, or replace the filter of its subscription.

    It creates the queue, or reuses one of the kind `subscription` that belongs to no topic. The key
    needs its right on both the topic and the queue.
    """
    expression = request.filter.expr if request.filter else ""
    context.subscriptions.subscribe(
        new_name(request, "topic"),
        new_name(request),
        filter=translate(expression),
        expression=expression,
    )
    return EmptyResponse()


class UnsubscribeRequest(Request):
    """The name of a subscription."""

    name: str = ""


@rpc(
    OWN_SERVICE + "Unsubscribe", "manage", names=["name"], threads="slow", example={"name": "audit"}
)
def unsubscribe(request: UnsubscribeRequest, context: Context) -> OkResponse:
    """Delete a subscription, and its queue with all messages."""
    name = queue_of(request, "name")
    if not context.subscriptions.unsubscribe(name):
        raise Refusal(404, "not_found", f"There is no subscription {name!r}.")
    return OkResponse(ok=True)


class SubscriptionInfo(Response, omit_defaults=True):
    topic: str
    name: str
    expr: str = ""


class ListSubscriptionsResponse(Response):
    subscriptions: list[SubscriptionInfo]


@rpc(ADMIN_SERVICE + "ListSubscriptions", "manage", or_right="monitor", names=[], threads="read")
def list_subscriptions(request: None, context: Context) -> ListSubscriptionsResponse:
    """List the subscriptions that the key may manage or monitor, sorted by topic and name."""
    rows = context.subscriptions.order_by("topic", "subscription")
    return ListSubscriptionsResponse(
        subscriptions=[
            SubscriptionInfo(
                topic=row.topic, name=row.subscription, expr=row.expression or row.filter
            )
            for row in rows
            if is_listed(context.key, row.subscription)
        ]
    )


class TestFilterRequest(Request):
    expr: str = ""
    message: wire.Message | None = None


class TestFilterResponse(Response, omit_defaults=True):
    valid: bool
    ran: bool
    matched: bool
    error: str = ""


@rpc(
    ADMIN_SERVICE + "TestFilter",
    "manage",
    names=[],
    threads="slow",
    example={"expr": "body_size > 10", "message": HELLO},
)
def test_filter(request: TestFilterRequest, context: Context) -> TestFilterResponse:
    """Check a filter, and evaluate it for a sample message.

    The key needs its right on at least one queue. An exceeded limit is reported in `error`.
    """
    if not patterns_of(context.key.rights, "manage"):
        raise denied(context.key, "manage", "any queue")
    try:
        filter = translate(request.expr)
        check_filter(filter, translated=True)
    except ValueError as error:
        return TestFilterResponse(valid=False, error=str(error), ran=False, matched=False)
    if request.message is None:
        return TestFilterResponse(valid=True, ran=False, matched=False)
    try:
        matched = evaluate(filter, _sample_variables(request.message))
    except ImproperlyConfigured, MessageTooLarge:
        raise
    except Exception as error:  # noqa: BLE001 - whatever an expression raises is the answer
        return TestFilterResponse(valid=True, error=str(error), ran=True, matched=False)
    return TestFilterResponse(valid=True, ran=True, matched=matched)


def _sample_variables(message: wire.Message) -> FilterVariables:
    enqueued_at = message.enqueued_at_ms or timing.now_ms()
    largest = get_settings().max_body_bytes
    new = new_message("sample", message.body, max_body_bytes=largest, **plain_options(message))
    variables = FilterVariables(new, enqueued_at)
    variables["visible_at"] = timing.moment(message.visible_at_ms or enqueued_at)
    return variables
