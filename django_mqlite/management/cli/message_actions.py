"""Commands that change unfinished messages, by id or by filter, such as discard and reschedule."""

from argparse import ArgumentParser
from collections.abc import Callable
from dataclasses import dataclass

from django.core.management.base import CommandError

from django_mqlite.extensions.app_hooks import workflow_hooks
from django_mqlite.managers import MessageManager
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection.delays import delay_warnings, unserved_warnings
from django_mqlite.operations.bulk import Operation, select
from django_mqlite.operations.changes import ACTIVATE, DISCARD
from django_mqlite.operations.discard_log import summarizing_discards
from django_mqlite.operations.reschedule import require_future, rescheduling
from django_mqlite.queue.support.conditions import HasId
from django_mqlite.queue.support.references import format_ids
from django_mqlite.types import BulkCount, Explanation, State
from django_mqlite.utils.formatting import printable, state_label

from ..terminal.arguments import IDS, Options, Subcommand, add_ids, add_yes, count, sequence_numbers
from ..terminal.output import Output, plural, require_terminal
from .selection import (
    FILTERS,
    OF_CALLS,
    add_filters,
    given,
    kept_lines,
    scope,
    selected,
    time_or_seconds,
    with_task_path,
)

WAITS_AGAIN = ", but this does not end the wait of its workflow"


@dataclass(frozen=True, slots=True, kw_only=True)
class Action:
    """An operation for single messages.

    `operation` returns the function that acts on an id. It is called before the confirmation, so
    that it can record the state that the user confirms. `confirm` is the question, with {count}.
    """

    name: str
    help: str
    example: str
    operation: Callable[[MessageManager[Message], Options], Callable[[int], bool]]
    done: str
    refused: Callable[[Explanation], str]
    confirm: str = ""
    key: str = ""
    """The key of the ids in JSON; by default `done`."""
    add_options: Callable[[ArgumentParser], None] = lambda parser: None
    on_many: Operation | None = None
    """The operation for the messages that filters select. It always needs a confirmation."""
    wakes: bool = False
    """True if the operation wakes a waiting workflow run, which does not end its wait."""

    def subcommand(self) -> Subcommand:
        """Return the command that runs the operation."""
        return Subcommand(self.name, self.help, self._run, self._add_arguments, self.example)

    def _add_arguments(self, parser: ArgumentParser) -> None:
        (_add_ids_or_filters if self.on_many else add_ids)(parser)
        if self.confirm or self.on_many:
            add_yes(parser)
        self.add_options(parser)

    def _run(self, options: Options, output: Output) -> None:
        if self.on_many is None or _has_ids(options):
            self._run_on_ids(options, output)
        else:
            question = self.confirm or self.name.capitalize() + " {count}?"
            _change_selected(self.on_many, question, self.done, options, output)

    def _run_on_ids(self, options: Options, output: Output) -> None:
        messages = Message.objects.db_manager(options["database"])
        ids = sequence_numbers(messages, options["ids"])
        act = self.operation(messages, {**options, "ids": ids})
        if self.confirm:
            question = self.confirm.format(count=plural(len(ids), output.noun))
            if self.on_many is DISCARD:
                warnings = workflow_hooks().discard_warnings(messages.database, ids)
                question = "\n".join([*warnings, question])
            output.confirm_change(messages.database, ids, question, options)
        waiting = {id for id in ids if self.wakes and "step" in messages.explain(id).facts}
        with summarizing_discards(messages.database):
            results = {id: act(id) for id in ids}
        refused = {id: messages.explain(id) for id, acted in results.items() if not acted}
        document = {
            self.key or self.done: [id for id, acted in results.items() if acted],
            "refused": [
                {
                    "id": id,
                    "state": explanation.facts["state"],
                    "code": explanation.code,
                    "text": explanation.text,
                }
                for id, explanation in refused.items()
            ],
        }
        text = [
            f"#{id} not {self.done}: {_refusal(self, refused[id])}."
            if id in refused
            else f"#{id} {self.done}{WAITS_AGAIN if id in waiting else ''}."
            for id in ids
        ]
        text += delay_warnings(messages.database, results.keys() - refused.keys())
        output.answer(document, "\n".join(text), failed=bool(refused))


def _add_ids_or_filters(parser: ArgumentParser) -> None:
    parser.add_argument("ids", nargs="*", metavar="ID", help=IDS)
    add_filters(parser, has_ids=True)
    parser.add_argument("--limit", type=count, metavar="N", help="at most N, oldest first")


def _has_ids(options: Options) -> bool:
    """Return True for ids and False for filters; raise CommandError for both or neither."""
    for flag in given(options, "queue", *FILTERS, "limit") if options["ids"] else ():
        raise CommandError(f"Pass either ids or {flag}, not both.")
    if not (options["ids"] or given(options, "queue", *OF_CALLS)):
        raise CommandError("Nothing is selected: pass ids, --queue, or a filter such as --task.")
    return bool(options["ids"])


def _change_selected(
    operation: Operation, question: str, done: str, options: Options, output: Output
) -> BulkCount:
    """Change only the messages that were confirmed, and report the result."""
    options = with_task_path(options)
    messages = selected(options, operation.states)
    require_terminal(options)
    ids = sequence_numbers(Message.objects.db_manager(messages.db), options["ids"])
    selection = select(
        messages.filter(HasId(ids)) if ids else messages, operation, options["limit"]
    )
    chosen = selection.confirmed
    question = question.replace("{count}", plural(len(chosen), output.noun) + scope(options))
    if options["state"] == State.SCHEDULED:
        question += f" This includes retrying {output.noun}s, and runs that wait until a deadline."
    if operation is DISCARD:
        question = "\n".join([*workflow_hooks().discard_warnings(messages.db, chosen), question])
    changed = output.apply_confirmed(selection, question, f"{output.noun}s", options)
    text = f"{plural(changed, output.noun)}{scope(options, 'queue')} {done}.{kept_lines(changed)}"
    if ended := sorted({*ids} - {*chosen, *changed.running}):
        text += f"\nFinished or deleted: {format_ids(ended)}"
    warnings = delay_warnings(messages.db, {*chosen} - {*changed.kept, *changed.changed})
    text = "\n".join([text, *warnings])
    document = {"queue": options["queue"], done: changed}
    document |= {"skipped": changed.skipped} if changed.skipped else {}
    output.answer(document, text, failed=changed < len(ids))
    return changed


def _add_reschedule_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    _add_ids_or_filters(parser)
    text = "postpone them until this time, or for this duration from now: 2030-01-05T09:00, 1h"
    add("--run-after", type=time_or_seconds, metavar="TIME", help=text)
    text = "with --run-after, also bring forward those that are due later or deferred"
    add("--earlier", action="store_true", help=text)
    add("--priority", type=int, metavar="N", help="the new priority; higher runs first")
    add("--into", metavar="QUEUE", help="move them to this queue")
    add_yes(parser)


def _reschedule(options: Options, output: Output) -> None:
    _has_ids(options)
    if not given(options, "run_after", "priority", "into"):
        raise CommandError("Nothing would change: pass --run-after, --priority or --into.")
    if options["earlier"] and options["run_after"] is None:
        raise CommandError("--earlier needs --run-after.")
    require_future(options["run_after"])
    using, into = Message.objects.db_manager(options["database"]).database, options["into"]
    operation = rescheduling(
        using,
        run_after=options["run_after"],
        priority=options["priority"],
        queue=into,
        earlier=options["earlier"],
    )
    changed = _change_selected(operation, "Reschedule {count}?", "rescheduled", options, output)
    for warning in unserved_warnings(using, [into]) if changed and into else ():
        output.note(warning)
    if options["queue"] and not (changed or into):
        output.note("--queue selects the calls of a queue. To move calls, pass --into.")


def _refusal(action: Action, explanation: Explanation) -> str:
    """Return why a message was not changed, or how it ended if it no longer exists."""
    if explanation.facts["state"]:
        return action.refused(explanation)
    return printable(
        explanation.text if explanation.code == "never_enqueued" else f"it {explanation.text}"
    )


def _state(explanation: Explanation) -> str:
    if "step" in explanation.facts:
        return f"it is a workflow run that {printable(explanation.text)}"
    if explanation.facts["state"] == State.DEAD_LETTERED:
        return "it has failed"
    retrying = explanation.facts["state"] == "scheduled" and explanation.facts["delivery_count"]
    return "it is retrying" if retrying else f"it is {state_label(explanation.facts['state'])}"


def _not_cancelled(explanation: Explanation) -> str:
    cure = "; cancel it with `mqlite cancel-run` or django_mqlite.workflows.cancel()"
    return _state(explanation) + (cure if "step" in explanation.facts else "")


def _add_release_options(parser: ArgumentParser) -> None:
    text = "recorded as the error of the attempt"
    parser.add_argument("--reason", default="released manually", metavar="TEXT", help=text)


def _release_refused(explanation: Explanation) -> str:
    if explanation.facts["state"] == "locked":
        return "another attempt has started in the meantime"
    return f"{_state(explanation)}, so it has no running attempt"


def _release(messages: MessageManager[Message], options: Options) -> Callable[[int], bool]:
    """Release the current leases, and no later ones."""
    held = messages.using(messages.database).only("lock_token").in_bulk(options["ids"])
    seen = {id: message.lease_fingerprint or "" for id, message in held.items()}
    return lambda id: messages.release(id, seen=seen.get(id, ""), reason=options["reason"])


ACTIONS = (
    Action(
        name="cancel",
        help="Delete scheduled tasks that have never run, by id.",
        example="mqlite cancel 5 6",
        operation=lambda messages, options: messages.cancel,
        done="cancelled",
        refused=_not_cancelled,
        confirm="Delete {count}? This is permanent.",
    ),
    Action(
        name="release",
        help="Take running tasks from their workers, so that they can run again.",
        example="mqlite release 5 --reason 'worker hangs'",
        operation=_release,
        done="released",
        refused=_release_refused,
        confirm="Release {count}? Running attempts do not stop, so their work may be done twice.",
        add_options=_add_release_options,
    ),
    Action(
        name="run-now",
        help="Make scheduled or retrying tasks due now.",
        example="mqlite run-now 5",
        operation=lambda messages, options: messages.run_now,
        done="made due",
        refused=_state,
        key="due",
        wakes=True,
    ),
    Action(
        name="discard",
        help="Mark unfinished tasks as failed; `retry` runs them again.",
        example="mqlite discard --queue orders --state deferred",
        operation=lambda messages, options: messages.discard,
        done="discarded",
        refused=_state,
        confirm="Discard {count}? They are kept as failed, and running attempts are cancelled or "
        "their outcome is ignored.",
        on_many=DISCARD,
    ),
    Action(
        name="activate",
        help="Make deferred work ready again.",
        example="mqlite activate 5 6",
        operation=lambda messages, options: messages.activate,
        done="activated",
        wakes=True,
        refused=_state,
        on_many=ACTIVATE,
    ),
)


SUBCOMMANDS = (
    *(action.subcommand() for action in ACTIONS),
    Subcommand(
        "reschedule",
        "Postpone waiting tasks, or change their priority or queue.",
        _reschedule,
        _add_reschedule_arguments,
        "mqlite reschedule --group endpoint-7 --run-after 1h",
    ),
)
