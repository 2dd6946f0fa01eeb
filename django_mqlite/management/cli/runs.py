"""Commands that act on workflow runs: send an event, and cancel, resume or reopen them."""

import json
from argparse import ArgumentParser
from collections.abc import Sequence

from django.core.management.base import CommandError
from django.db.models import QuerySet

from django_mqlite.extensions.app_hooks import workflow_hooks
from django_mqlite.message.task_properties import WORKFLOW_ROLE
from django_mqlite.models import Message
from django_mqlite.monitoring.inspection.delays import delay_warnings, unserved_warnings
from django_mqlite.monitoring.inspection.plain_states import ALL_RUNS
from django_mqlite.operations.bulk import DEAD, select
from django_mqlite.queue.support.conditions import HasId, among
from django_mqlite.queue.support.references import format_ids
from django_mqlite.types import BulkCount, State

from ..terminal.arguments import (
    IDS,
    Options,
    Subcommand,
    add_yes,
    sequence_number,
    sequence_numbers,
)
from ..terminal.output import Output, as_command_error, plural, require_terminal
from .hooks import CommandHooks, command_hooks
from .selection import (
    FILTERS,
    OF_CALLS,
    add_filters,
    given,
    kept_lines,
    scope,
    selected,
    with_task_path,
)

STAYS_DONE = "The steps that followed the failure, such as a refund, stay done."

QUESTIONS = {
    "done": "Treat {} as done, and go on?",
    "failed": "Treat {} as failed? The workflow may compensate.",
    "retry": "Run {} again?",
    "reopen": "Run {} again? " + STAYS_DONE,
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


def _add_reopen_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add_filters(parser)
    add("--id", dest="ids", nargs="+", action="extend", metavar="ID", help=IDS)
    add("--step", metavar="NAME", help="only if this step has ended the run")
    text = "include rejected and cancelled work, and children whose run has moved on"
    add("--force", action="store_true", help=text)
    add("--dry-run", action="store_true", help="reopen nothing, only count")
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


def _reopen(options: Options, output: Output) -> None:
    _require_app()
    options = with_task_path(options)
    runs, is_dry = _failed_runs(options), options["dry_run"]
    require_terminal({"yes": options["yes"] or is_dry})
    operation = workflow_hooks().reopening(runs.db, step=options["step"], force=options["force"])
    selection = select(runs, operation)
    ids = selection.confirmed
    if is_dry:
        result = selection.done.plus(len(ids))
    else:
        question = f"Reopen {plural(len(ids), 'run')}{scope(options)}? {STAYS_DONE}"
        result = output.apply_confirmed(selection, question, "runs", options)
    _answer_reopened(result, options, output)
    if result and not is_dry:
        reopened = {*ids} - {*result.kept, *result.changed}
        messages = among(Message.objects.using(runs.db), list(reopened))
        queues = messages.values_list("queue", flat=True).distinct()
        for note in (*unserved_warnings(runs.db, queues), *delay_warnings(runs.db, reopened)):
            output.note(note)


def _failed_runs(options: Options) -> QuerySet[Message]:
    """Return the selected runs; raise CommandError unless each --id is a failed run."""
    for flag in given(options, *FILTERS) if options["ids"] else ():
        raise CommandError(f"--id and {flag} cannot be combined: pass only one of them.")
    if not given(options, "queue", "ids", "since", "step", *OF_CALLS):
        text = "Nothing is selected: pass a QUEUE, --id, or a filter such as --task or --since."
        raise CommandError(text, returncode=2)
    is_run = workflow_hooks().runs_condition(ALL_RUNS)
    runs = selected(options, DEAD).filter(is_run, state=State.DEAD_LETTERED)
    if not options["ids"]:
        return runs
    ids = sequence_numbers(Message.objects.db_manager(runs.db), options["ids"])
    runs = runs.filter(HasId(ids))
    if others := sorted({*ids} - {*runs.values_list("pk", flat=True)}):
        raise CommandError(f"Not among the failed runs: {format_ids(others)}. Nothing was done.")
    return runs


def _answer_reopened(result: BulkCount, options: Options, output: Output) -> None:
    is_dry = options["dry_run"]
    done = "would be reopened" if is_dry else "reopened"
    text = f"{plural(result, 'run')}{scope(options, 'queue')} {done}.{kept_lines(result)}"
    document = {"queue": options["queue"], "reopened": 0 if is_dry else result}
    document |= {"matching": result, "dry_run": is_dry, "skipped": result.skipped}
    output.answer(document, text)
    if options["error_class"] and not (result or result.skipped):
        output.note("A run fails with StepFailed, whatever its step has raised: use --task.")


def _require_app() -> CommandHooks:
    if (app := command_hooks()) is None:
        raise CommandError("This command needs 'django_mqlite.workflows' in INSTALLED_APPS.")
    return app


def _find_run(options: Options) -> tuple[CommandHooks, Message]:
    app = _require_app()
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
    Subcommand("reopen", "Repeat the failed step of many runs, such as after an outage.",
        _reopen, _add_reopen_arguments, "mqlite reopen orders --since 2h --dry-run"),
)
# fmt: on
