"""The query set of messages: select calls, and change those that are selected."""

from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Any, Self

from asgiref.sync import sync_to_async

from .queue.support.decorator import async_twin, operation
from .queue.support.orm_guards import GuardedQuerySet
from .timing import Duration
lazy from .extensions import app_hooks
lazy from .operations import bulk, changes, dead_letters, erasure
lazy from .operations import reschedule as rescheduling
lazy from .queue.selection import arguments, labels, results, texts
lazy from .types import BulkCount

if TYPE_CHECKING:
    from .models import Message

__all__ = ["MessageQuerySet"]


class MessageQuerySet[MessageT: Message](GuardedQuerySet[MessageT]):
    """A selection of messages, such as `Message.objects.filter(queue="mail")`.

    retry(), discard(), activate(), postpone(), reschedule(), delete() and erase() change the
    messages to which they apply, and ignore those in other states. A slice limits them. Each batch
    of up to 1,000 is one transaction, or joins the caller's. Messages that only match later are not
    changed.
    """

    def with_arguments(self, /, **values: Any) -> Self:
        """Select the calls that have all these arguments, given by the names of their parameters.

        A call may have passed one by position or by name, or have left it at its default. Values
        are compared as they are stored: 42 does not match "42", and a model instance matches its
        primary key. If the task is not in the task modules, only arguments by name match.

        Raises TypeError for a value that no task can take and, on a task's `calls`, for a name that
        the task does not have.
        """
        return self.filter(arguments.with_arguments(self, values))

    def with_label(self, label: str) -> Self:
        """Select the mails with this label, which is case-sensitive.

        A label is a mail's `mqlite_label`, or else the correlation id of the call that has sent it.
        Inside a tenant, it means that tenant's mails. Raises ValueError for an empty label.
        """
        return self.filter(labels.with_label(label))

    def containing(self, text: str) -> Self:
        """Select the messages that contain the text, which is case-sensitive.

        It is searched in bodies, results, errors, progress, properties and keys, and in the steps
        of runs, also as JSON escapes it. Of a mail's body, only the recipients match, ignoring
        case. No index serves this. Raises ValueError for an empty text, or one of more than 1,000
        characters.
        """
        return self.filter(texts.containing(text))

    def results(self) -> Iterator[Any]:
        """Yield the TaskResult of each call of a Django task, and skip all other messages.

        The order is that of the query set, or else oldest first. One query reads 100 results.
        """
        return results.results(self)

    async def aresults(self) -> list[Any]:
        """Return results() as a list, from async code."""
        return await sync_to_async(lambda: list(self.results()))()

    @operation
    def retry(
        self,
        *,
        rate: float | str | None = None,
        delay: Duration = 0,
        into: str | None = None,
        discarded: bool = False,
        force: bool = False,
    ) -> BulkCount:
        """Run the failed messages again, with a fresh set of attempts; return their number.

        They keep their ids and their places in their groups. With `into` they move to the end of
        that queue and get new sequence numbers. `rate` (per second, or a text such as "100/min")
        spreads them; the first is due after `delay`. A message that was discarded before its due
        time keeps that time.

        Discarded messages are skipped unless `discarded` is True, and children whose workflow or
        batch no longer waits for them unless `force` is. A message is also skipped if an unfinished
        one has its unique key, or with `into`, if a foreign key refers to it.

        Raises QueueNotFound, GroupRequired, CostRefused and RedriveRefused for the queue `into`,
        and ValueError if it cannot send a selected mail.
        """
        return self._apply(
            dead_letters.retrying(
                self.db, into=into, rate=rate, delay=delay, force=force, discarded=discarded
            )
        )

    aretry = async_twin(retry)

    @operation
    def reopen(self, *, step: str | None = None, force: bool = False) -> BulkCount:
        """Repeat the step whose failure has ended each workflow run; return the number of runs.

        Unlike retry(), it does so even if later steps have run. Those stay done, like all finished
        steps and children, so do not reopen an order that was refunded. With `step`, only the runs
        that have failed at that step are reopened. Messages other than failed runs are ignored.

        Unless `force` is True, a run is skipped if it was cancelled, if its step or one of the
        step's children was rejected or discarded, or if its parent has moved on and is not reopened
        too. The result lists the skipped runs by reason.

        Raises ImproperlyConfigured without the workflows app.
        """
        return self._apply(app_hooks.workflow_hooks().reopening(self.db, step=step, force=force))

    areopen = async_twin(reopen)

    @operation
    def discard(self) -> BulkCount:
        """Make the unfinished messages fail without running them again; return their number.

        `retry(discarded=True)` undoes it. A running one ends as in Message.objects.discard().
        A workflow's run skips its compensation, unlike after workflows.cancel().
        """
        return self._apply(changes.DISCARD)

    adiscard = async_twin(discard)

    @operation
    def activate(self) -> BulkCount:
        """Make the deferred messages active again; return their number."""
        return self._apply(changes.ACTIVATE)

    aactivate = async_twin(activate)

    @operation
    def postpone(self, run_after: datetime | Duration) -> BulkCount:
        """Keep the waiting messages from starting before a time; return the number of moved ones.

        `run_after` is a datetime, or a duration from now. No message becomes due earlier: those
        that are due later are skipped. So are deferred messages, and runs and batches that wait for
        an event or for their calls; pause their queue to hold them back.

        Raises ValueError for a time in the past.
        """
        if run_after is None:
            raise TypeError("postpone() needs a time or a duration.")
        rescheduling.require_future(run_after)
        return self._apply(rescheduling.rescheduling(self.db, run_after=run_after, earlier=False))

    apostpone = async_twin(postpone)

    @operation
    def reschedule(
        self,
        *,
        run_after: datetime | Duration | None = None,
        priority: int | None = None,
        queue: str | None = None,
    ) -> BulkCount:
        """Change the messages that are neither running nor finished; return their number.

        They keep their ids, their attempts and their order. `run_after` is a datetime, or a
        duration from now. Unlike postpone(), it also brings messages forward, and ends a deferral.
        A time to live moves with it. Runs that wait for an event or for their calls are skipped.

        A group moves to another `queue` only as a whole: its messages are skipped if one of them is
        running or not selected. A message is also skipped if its unique key is in use there.

        Raises the errors of an enqueue with these values, such as QueueNotFound, GroupRequired,
        PriorityRefused and InvalidTask, before anything is changed; and on SQLite, ValueError for a
        group of more than 3,000 messages or 8 MiB that would leave a queue with no endless pause.
        """
        if run_after is None and priority is None and queue is None:
            raise TypeError("reschedule() needs run_after, priority or queue.")
        return self._apply(
            rescheduling.rescheduling(self.db, run_after=run_after, priority=priority, queue=queue)
        )

    areschedule = async_twin(reschedule)

    @operation
    def delete(self) -> tuple[BulkCount, dict[str, int]]:
        """Delete the messages that are not running; return their number, as Django's delete() does.

        Messages that a foreign key refers to are skipped, whatever its `on_delete` says.
        """
        count = self._apply(changes.deleting(self.model))
        return count, {self.model._meta.label: int(count)} if count else {}

    @operation
    def erase(self, text: str) -> BulkCount:
        """Delete the messages that mention the text, even running ones; return their number.

        The text matches as whole words in any case, and in every part of a mail. It is also removed
        from batches, stored keys and Celery's results: with a filter, only from those of the
        deleted messages. Messages that a foreign key refers to are only discarded.

        Raises ValueError for a text without a letter or digit, or of more than 1,000 characters.
        """
        self._result_cache = None
        return erasure.erase(self, text)

    aerase = async_twin(erase)

    def _apply(self, change: bulk.Operation) -> BulkCount:
        self._result_cache = None
        return bulk.select(self, change).apply()

    for method in (retry, reopen, discard, activate, postpone, reschedule, erase):
        vars(method)["alters_data"] = True  # templates must not call it
    del method
