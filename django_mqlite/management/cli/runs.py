"""Commands that send an event to a workflow's run, and cancel a run or a batch."""

import json
from argparse import ArgumentParser

from django.core.management.base import CommandError

from django_mqlite.extensions import extensions
from django_mqlite.message.task_properties import WORKFLOW_ROLE
from django_mqlite.models import Message
from django_mqlite.types import State

from .arguments import Options, Subcommand, add_yes, sequence_number
from .hooks import CommandHooks, command_hooks
from .output import Output, as_command_error


def _add_run(parser: ArgumentParser) -> None:
    parser.add_argument("id", metavar="ID", help="the run's sequence number or result id")


def _add_send_arguments(parser: ArgumentParser) -> None:
    _add_run(parser)
    parser.add_argument("name", metavar="NAME", help="the name of the event")
    parser.add_argument("value", metavar="VALUE", nargs="?", default="null", help="JSON")
    text = "keep the event for flow.receive() even if it is not the first of its name"
    parser.add_argument("--append", action="store_true", help=text)


def _add_cancel_arguments(parser: ArgumentParser) -> None:
    _add_run(parser)
    add_yes(parser)


def _send(options: Options, output: Output) -> None:
    app, run = _find_run(options)
    try:
        value = json.loads(options["value"])
        json.dumps(value, allow_nan=False)
    except (ValueError, RecursionError) as error:
        raise CommandError(f"VALUE must be JSON, such as 42 or '\"text\"': {error}") from None
    with as_command_error(TypeError):
        is_sent = app.send_event(run, options["name"], value, append=options["append"])
    refusal = "not sent: the run or this wait has ended, or the run already has this event"
    text = f"sent to #{run.pk}{_caveat(run)}" if is_sent else refusal
    document = {"id": run.pk, "sent": is_sent}
    output.answer(document, f"Event {options['name']!r} {text}.", failed=not is_sent)


def _cancel(options: Options, output: Output) -> None:
    app, run = _find_run(options)
    output.confirm(f"Cancel run #{run.pk}? Its workflow may undo its steps.", options)
    is_requested = app.cancel_run(run)
    refusal = "not cancelled: it has ended, or was already asked to cancel"
    text = f"was asked to cancel{_caveat(run)}" if is_requested else refusal
    document = {"id": run.pk, "requested": is_requested}
    output.answer(document, f"#{run.pk} {text}.", failed=not is_requested)


def _caveat(run: Message) -> str:
    return "; redrive it to continue" if run.state == State.DEAD_LETTERED else ""


def _find_run(options: Options) -> tuple[CommandHooks, Message]:
    if not (apps := command_hooks(extensions.values())):
        raise CommandError("This command needs 'django_mqlite.workflows' in INSTALLED_APPS.")
    messages = Message.objects.db_manager(options["database"])
    id = sequence_number(messages, options["id"])
    run = messages.using(messages.database).filter(pk=id).first()
    if run is None:
        raise CommandError(f"There is no message #{id}.")
    if not isinstance(run.properties, dict) or run.properties.get(WORKFLOW_ROLE) not in (
        "run",
        "batch",
    ):
        raise CommandError(f"#{id} is neither a workflow's run nor a batch.")
    return apps[0], run


# fmt: off
SUBCOMMANDS = (
    Subcommand("send-event", "Send an event to a workflow's run.",
        _send, _add_send_arguments, "mqlite send-event 21 packed 42"),
    Subcommand("cancel-run", "Cancel a workflow's run or a batch, and let it compensate.",
        _cancel, _add_cancel_arguments, "mqlite cancel-run 21"),
)
# fmt: on
