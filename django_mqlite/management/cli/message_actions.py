"""Commands that act on messages by number or by queue, such as cancel, discard and activate."""

from argparse import ArgumentParser
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from django_mqlite.managers import MessageManager
from django_mqlite.models import Message, Queue
from django_mqlite.operations.confirmed import PendingChange, prepare_activate, prepare_discard
from django_mqlite.types import UNFINISHED, Explanation, State
from django_mqlite.utils.formatting import printable, state_label

from ..terminal.arguments import (
    Options,
    Subcommand,
    add_ids,
    add_ids_or_queue,
    add_yes,
    check_ids_or_queue,
    of_task,
    sequence_numbers,
    with_task_path,
)
from ..terminal.output import Output, plural, require_terminal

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
    in_queue: "InQueue | None" = None
    """The form of an action for the messages of a queue."""
    wakes: bool = False
    """True if the operation wakes a waiting workflow run, which does not end its wait."""

    def subcommand(self) -> Subcommand:
        """Return the command that runs the operation."""
        return Subcommand(self.name, self.help, self._run, self._add_arguments, self.example)

    def _add_arguments(self, parser: ArgumentParser) -> None:
        if self.in_queue:
            add_ids_or_queue(parser, any_state=len(self.in_queue.states) > 1)
        else:
            add_ids(parser)
        if self.confirm or self.in_queue:
            add_yes(parser)
        self.add_options(parser)

    def _run(self, options: Options, output: Output) -> None:
        if self.in_queue:
            check_ids_or_queue(options)
            if options["queue"]:
                self.in_queue.run(options, output, self)
                return
        self._run_on_ids(options, output)

    def _run_on_ids(self, options: Options, output: Output) -> None:
        messages = Message.objects.db_manager(options["database"])
        ids = sequence_numbers(messages, options["ids"])
        act = self.operation(messages, {**options, "ids": ids})
        if self.confirm:
            question = self.confirm.format(count=plural(len(ids), output.noun))
            output.confirm_change(messages.database, ids, question, options)
        waiting = {id for id in ids if self.wakes and "step" in messages.explain(id).facts}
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
        output.answer(document, "\n".join(text), failed=bool(refused))


@dataclass(frozen=True, slots=True, kw_only=True)
class InQueue:
    """An operation for the messages of a queue in some states. It always asks for confirmation."""

    prepare: Callable[..., PendingChange]
    """The selection. With several states, it takes `state`, `error_class` and `task`."""
    states: Sequence[State]

    def run(self, options: Options, output: Output, action: Action) -> None:
        """Act only on the messages that were confirmed."""
        require_terminal(options)
        options = with_task_path(options)
        name = Queue.objects.db_manager(options["database"]).named(options["queue"]).name
        messages = Message.objects.db_manager(options["database"])
        selection = {
            option: options[option]
            for option in ("state", "error_class", "task", "limit")
            if options.get(option) is not None
        }
        pending = self.prepare(messages, name, **selection)
        selected = plural(len(pending.ids), output.noun) + of_task(options)
        template = action.confirm or action.name.capitalize() + " {count}?"
        question = template.format(count=f"{selected} of queue {name}")
        if options.get("state") == State.SCHEDULED:
            question += (
                f" This includes retrying {output.noun}s, and runs that wait until a deadline."
            )
        changed = output.apply_confirmed(pending, question, f"{output.noun}s", options)
        text = f"{plural(changed, output.noun)} of queue {name} {action.done}."
        output.answer({"queue": name, action.done: changed}, text)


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
        in_queue=InQueue(prepare=prepare_discard, states=UNFINISHED),
    ),
    Action(
        name="activate",
        help="Make deferred work ready again.",
        example="mqlite activate 5 6",
        operation=lambda messages, options: messages.activate,
        done="activated",
        wakes=True,
        refused=_state,
        in_queue=InQueue(prepare=prepare_activate, states=(State.DEFERRED,)),
    ),
)


SUBCOMMANDS = tuple(action.subcommand() for action in ACTIONS)
