"""Commands for a copy of the database: clear-copy and adopt-copy."""

from argparse import ArgumentParser

from django_mqlite.models import AccessKey, Message
from django_mqlite.monitoring.statistics.queues import bounded_stats
from django_mqlite.queue.upkeep.copies import (
    adopt_copy,
    check_clearable,
    clear_copy,
    is_idle_original,
    needs_adoption,
)
from django_mqlite.queue.upkeep.fingerprints import location_of
from django_mqlite.routers import queue_alias
from django_mqlite.types import UNFINISHED

from ..terminal.arguments import Options, Subcommand, add_yes
from ..terminal.output import Output, cell, plural


def _add_clear_arguments(parser: ArgumentParser) -> None:
    text = "also clear a copy that cannot be told from the original"
    parser.add_argument("--force", action="store_true", help=text)
    add_yes(parser)


def _clear(options: Options, output: Output) -> None:
    using = options["database"] or queue_alias()
    address, count = location_of(using).address, Message.objects.using(using).count()
    has_rows = count or AccessKey.objects.using(using).exists()
    if not (options["force"] or has_rows) and is_idle_original(using):  # as after an earlier call
        text = f"{cell(address)} does not count as a copy, and has nothing to delete."
        output.answer({"location": address, "deleted": 0}, text)
        return
    check_clearable(using, force=options["force"])
    question = (
        f"Delete {plural(count, output.noun)}, all access keys and all schedules created at run "
        f"time from {cell(address)}? This is permanent."
    )
    output.confirm(question, options)
    deleted = clear_copy(using, force=options["force"])
    output.answer(
        {"location": address, "deleted": deleted},
        f"{plural(deleted, output.noun)} deleted from {cell(address)}. Workers can start.",
    )


def _adopt(options: Options, output: Output) -> None:
    using = options["database"] or queue_alias()
    address, is_copy = location_of(using).address, needs_adoption(using)
    if is_copy:
        count = sum(stats.counts[state] for stats in bounded_stats(using) for state in UNFINISHED)
        question = (
            f"Let workers run {plural(count, f'unfinished {output.noun}')} and the schedules in "
            f"{cell(address)}? They run twice if the original is still in use."
        )
        output.confirm(question, options)
        adopt_copy(using)
    result = "adopted" if is_copy else "does not count as a copy"
    output.answer(
        {"location": address, "adopted": is_copy}, f"{cell(address)} {result}. Workers can start."
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("clear-copy", "Delete the original's work from a copy of the database, permanently.",
        _clear, _add_clear_arguments, "mqlite clear-copy"),
    Subcommand("adopt-copy", "Let workers run the work in a database that replaces its original.",
        _adopt, add_yes, "mqlite adopt-copy"),
)
# fmt: on
