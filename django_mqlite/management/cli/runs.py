"""Commands that act on a workflow's run: send it an event, cancel it, and resume it."""

import json
from argparse import ArgumentParser
from collections.abc import Sequence

from django.core.management.base import CommandError

from django_mqlite.message.task_properties import WORKFLOW_ROLE
from django_mqlite.models import Message
from django_mqlite.types import State

from ..terminal.arguments import Options, Subcommand, add_yes, sequence_number
from ..terminal.output import Output, as_command_error
from .hooks import CommandHooks, command_hooks

QUESTIONS = {
    "done": "Treat {} as done, and go on?",
    "failed": "Treat {} as failed? The workflow may compensate.",
    "retry": "Run {} again?",
    "reopen": "Run {} again? The steps that followed its failure, such as a refund, stay done.",
}


def _add_run(parser: ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID", help="the run's number or result id")


def _add_send_arguments(parser: ArgumentParser) -> None:
    _add_run(parser)
    parser.add_argument("name", metavar="NAME", help="the name of the event")
    parser.add_argument("value", metavar="VALUE", nargs="?", default="null", help="JSON")
    text = "keep the event for flow.receive() even if it is not the first of its name"
    parser.add_argument("--append", action="store_true", help=text)


def _add_cancel_arguments(parser: ArgumentParser) -> None:
    _add_run(parser)
    add_yes(parser)


def _add_resume_arguments(parser: ArgumentParser) -> None:
    _add_run(parser)
    text = "for work in doubt: done, failed or retry; for a failed step: reopen"
    parser.add_argument("outcome", metavar="OUTCOME", choices=tuple(QUESTIONS), help=text)
    text = "the return value of work that is done, as JSON"
    parser.add_argument("value", metavar="VALUE", nargs="?", default="null", help=text)
    text = "only this child; can be repeated (default: all children in doubt)"
    parser.add_argument("--child", metavar="ID", type=int, action="append", help=text)
    text = "the step to reopen, although later steps have run"
    parser.add_argument("--step", metavar="NAME", help=text)
    add_yes(parser)


def _value_of(options: Options) -> object:
    try:
        value = json.loads(options["value"])
        json.dumps(value, allow_nan=False)
    except (ValueError, RecursionError) as error:
        raise CommandError(f"VALUE must be JSON, such as 42 or '\"text\"': {error}") from None
    return value


def _send(options: Options, output: Output) -> None:
    app, run = _find_run(options)
    value = _value_of(options)
    with as_command_error(TypeError):
        is_sent = app.send_event(run, options["name"], value, append=options["append"])
    refusal = "not sent: the run or this wait has ended, or the run already has this event"
    text = f"sent to #{run.pk}{_caveat(app, run)}" if is_sent else refusal
    document = {"id": run.pk, "sent": is_sent}
    output.answer(document, f"Event {options['name']!r} {text}.", failed=not is_sent)


def _cancel(options: Options, output: Output) -> None:
    app, run = _find_run(options)
    resumed = ", and resume it for that" * (run.state == State.DEAD_LETTERED)
    output.confirm(f"Cancel run #{run.pk}{resumed}? Its workflow may undo its steps.", options)
    is_requested = app.cancel_run(run)
    run = Message.objects.using(run._state.db).filter(pk=run.pk).first() or run
    refusal = "not cancelled: it has ended, or was already asked to cancel"
    text = f"was asked to cancel{_caveat(app, run)}" if is_requested else refusal
    document = {"id": run.pk, "requested": is_requested}
    output.answer(document, f"#{run.pk} {text}.", failed=not is_requested)


def _resume(options: Options, output: Output) -> None:
    app, run = _find_run(options)
    outcome, value, doubts = options["outcome"], _value_of(options), app.doubts_of(run)
    step = options["step"] or (doubts[0][0] if doubts else None)
    in_doubt = [id for name, id in doubts if id and name == step and outcome != "reopen"]
    children = options["child"] or in_doubt or None
    if outcome == "reopen" and not options["step"]:
        raise CommandError("reopen needs --step with the name of the failed step.")
    is_resumed = False
    if step is not None:  # only the work that the question names is changed
        calls = f"{len(children):,} of the calls of " if children else ""
        work = f"{calls}step {step!r} of run #{run.pk}"
        output.confirm(QUESTIONS[outcome].format(work), options)
        with as_command_error(TypeError):
            is_resumed = app.resume_run(run, outcome, value, children=children, step=step)
    run.refresh_from_db()
    left = len(app.doubts_of(run))
    if not is_resumed:
        text = f"not resumed: {_refusal(run, doubts, outcome)}"
    else:
        text = f"still has calls in doubt: {left:,}" if left else "was resumed"
    document = {"id": run.pk, "stored": is_resumed, "in_doubt": left}
    output.answer(document, f"#{run.pk} {text}.", failed=not is_resumed)


def _refusal(run: Message, doubts: Sequence[tuple[str, int | None]], outcome: str) -> str:
    if run.state != State.DEAD_LETTERED:
        return f"it is {run.state}, not failed"
    if doubts:
        return f"its step {doubts[0][0]!r} is in doubt"
    if outcome == "reopen":
        return "it has not died of that step's failure, or was cancelled"
    return "nothing is in doubt"


def _caveat(app: CommandHooks, run: Message) -> str:
    if doubts := app.doubts_of(run):
        return f"; its step {doubts[0][0]!r} is in doubt, so continue with `mqlite resume-run`"
    return "; retry it to continue" if run.state == State.DEAD_LETTERED else ""


def _find_run(options: Options) -> tuple[CommandHooks, Message]:
    if (app := command_hooks()) is None:
        raise CommandError("This command needs 'django_mqlite.workflows' in INSTALLED_APPS.")
    messages = Message.objects.db_manager(options["database"])
    id = sequence_number(messages, options["id"])
    run = messages.using(messages.database).filter(pk=id).first()
    if run is None:
        raise CommandError(f"There is no run #{id}.")
    if not isinstance(run.properties, dict) or run.properties.get(WORKFLOW_ROLE) not in (
        "run",
        "batch",
    ):
        raise CommandError(f"#{id} is neither a workflow's run nor a batch.")
    return app, run


# fmt: off
SUBCOMMANDS = (
    Subcommand("send-event", "Send an event to a workflow's run.",
        _send, _add_send_arguments, "mqlite send-event 21 packed 42"),
    Subcommand("cancel-run", "Cancel a workflow's run or a batch, and let it compensate.",
        _cancel, _add_cancel_arguments, "mqlite cancel-run 21"),
    Subcommand("resume-run", "Resume a run in doubt, or reopen its failed step.",
        _resume, _add_resume_arguments, "mqlite resume-run 21 done"),
)
# fmt: on
