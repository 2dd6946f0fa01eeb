"""The result of a delivery, and the facts about its lease and its timeout that decide it."""

from dataclasses import dataclass, field

from ... import timing
from ...handlers import Handler
from ...handlers.retries import DEFAULT_POLICY, IS_RETRIED, NOT_RETRIED, RetryPolicy, outcome_of
from ...message.task_properties import has_workflow_role
from ...models import Message
from ...queue.delivery.settle import ContextValues, NotStarted, Settlement
from ...types import Abandonment, Completion, HandlerResult, Outcome, Rejection, State
from ...utils.error_text import ErrorDetails, describe_error

COMPLETION = Completion()


@dataclass(slots=True)
class DeliveryResult:
    """The result of a delivery. `returned` is set only if the handler returned a HandlerResult."""

    message: Message
    error: BaseException | None
    returned: Outcome | None = None
    retries: RetryPolicy = DEFAULT_POLICY
    context: ContextValues | None = None
    outcome: Outcome = field(init=False)
    """The outcome that the handler returned, or the one that follows from `error`."""
    details: ErrorDetails | None = field(init=False, default=None)
    """The text of the error. Errors are foreign code, so it is read in the thread or task of the
    handler, never by the consumer."""
    ended_ms: int = field(init=False)

    def __post_init__(self) -> None:
        self.ended_ms = timing.now_ms()
        if self.error is None:
            self.outcome = self.returned or COMPLETION
            return
        if (delay_ms := self.message.delivery.ending.postponed_ms) is not None:
            # A workflow can be postponed after it has run steps, so it gets no refund.
            kind = Abandonment if has_workflow_role(self.message) else NotStarted
            self.outcome = kind(delay_ms=delay_ms, counts=False)
        else:
            policy = self.retries._replace(decision=self.message.delivery.ending.decision)
            self.outcome = self.returned or outcome_of(
                self.error, policy, attempt=self.message.delivery_count, message=self.message
            )
        self.details = describe_error(self.error)
        if self.retries.handles_timeouts and self.message.delivery.timer.is_overdue:
            self._leave_timeout_to_handler(self.details)

    def _leave_timeout_to_handler(self, details: ErrorDetails) -> None:
        """Store the decision with the error, and deliver again even if it is not retried."""
        gives_up = isinstance(self.outcome, Rejection) and self.outcome.reason == NOT_RETRIED
        self.details = details._replace(facts={**(details.facts or {}), IS_RETRIED: not gives_up})
        if gives_up:
            self.outcome = Abandonment(delay_ms=0)

    @property
    def settled(self) -> bool:
        """True if the handler settled the message itself, or in its atomic transaction."""
        return is_settled(self.message)

    @property
    def may_have_receivers(self) -> bool:
        """True if the worker's settle may be followed by a signal that someone receives."""
        ending = self.message.delivery.ending
        if self.error is None and not ending.is_observed:
            return False
        return not (self.settled or ending.is_caused_by_shutdown)

    def settlement(self) -> Settlement:
        return Settlement(
            self.message,
            self.outcome,
            self.error,
            self.details,
            ended_ms=self.ended_ms,
            context=self.context,
        )


def is_settled(message: Message) -> bool:
    """Return whether this instance knows that its delivery has been settled."""
    return message.state != State.LOCKED or message.delivery.is_settled


def is_overdue(message: Message) -> bool:
    """Return True if the handler exceeded its timeout and has not settled the message."""
    return message.delivery.timer.is_overdue and message.state == State.LOCKED


def may_be_released(message: Message) -> bool:
    """Return whether a worker's lease has expired, for example while its process was frozen."""
    delivery = message.delivery
    return delivery.claim.is_in_worker and (
        delivery.claim.is_lost or timing.now_ms() / 1000 >= message.locked_until.timestamp()
    )


def failed(handler: Handler, message: Message, error: BaseException) -> DeliveryResult:
    """Return the result of a delivery whose handler raised `error`."""
    return DeliveryResult(message=message, error=error, retries=handler.retries)


def delivery_result(message: Message, returned: object) -> DeliveryResult:
    """Return the result of a delivery whose handler returned `returned`."""
    if isinstance(returned, HandlerResult):
        return DeliveryResult(message=message, error=returned.error, returned=returned.outcome)
    return DeliveryResult(message, None)
