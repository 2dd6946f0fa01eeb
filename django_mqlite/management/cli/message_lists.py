"""Commands that list messages: list, errors and peek."""

from argparse import ArgumentParser

from django.db.models import Q

from django_mqlite.extensions.app_hooks import workflow_hooks
from django_mqlite.models import DeadLetter, Message
from django_mqlite.monitoring.inspection.plain_states import (
    ALL_RUNS,
    RUN_REASONS,
    attach_batches,
    attach_waits,
    page_of,
)
from django_mqlite.monitoring.inspection.shown_calls import load_envelopes, load_small_calls
from django_mqlite.operations.causes import Cause, count_own_dead_letters
from django_mqlite.queue.support.base import require_queue
from django_mqlite.types import Page, State
from django_mqlite.utils.formatting import format_cause

from ..terminal.arguments import Options, Subcommand, count
from ..terminal.output import Output
from .message_formats import SUMMARY, columns, document, row, summary
from .selection import add_filters, facts, given, selected, with_task_path

LIST_COLUMNS = (
    "id", "queue", "state", "age", "due", "debounced", "attempts", "group", "limit key", "subject",
    "waits for", "error",
)  # fmt: skip


def _add_list_arguments(parser: ArgumentParser) -> None:
    add = parser.add_argument
    add_filters(parser)
    text = f"only workflow runs: {', '.join(RUN_REASONS)}"
    add("--runs", choices=list(RUN_REASONS), metavar="WHICH", help=text)
    add(
        "--search",
        metavar="TEXT",
        help="task number, id, correlation id, task name, beginning of the subject, "
        "or address of a mail's recipient",
    )
    add("--limit", type=count, default=50, metavar="N", help="rows per page (default: 50)")
    add("--after", metavar="PLACE", help="continue at PLACE, as printed below the previous page")


def _page(options: Options) -> Page:
    messages = Message.objects.db_manager(options["database"])
    runs, paging = options["runs"], {"limit": options["limit"], "after": options["after"]}
    of_runs = workflow_hooks().runs_condition(runs) if runs else Q()
    is_searched = given(options, "state", "group", "task", "search")
    if (runs not in (None, ALL_RUNS) and not is_searched) or (
        given(options, "correlation_id", "label") and not options["search"]
    ):  # an index serves it
        return page_of(
            [selected(with_task_path(options)).filter(of_runs).order_by("-pk")], **paging
        )
    times = {} if options["state"] == State.DEAD_LETTERED else dict.fromkeys(("since", "until"))
    condition = facts({**with_task_path(options), "group": None, **times}) & of_runs
    return messages.find(
        queue=options["queue"],
        state=options["state"],
        group=options["group"],
        task=options["task"],
        text=options["search"],
        match_recipients=True,
        among=messages.filter(condition) if condition else None,
        **{name: options[name] for name in times},
        **paging,
    )


def _list(options: Options, output: Output) -> None:
    messages = Message.objects.db_manager(options["database"])
    stored, page = messages.using(messages.database), _page(options)
    by_id = stored.only(*SUMMARY, "content_type", "reply_to").in_bulk(page.ids)
    rows = [by_id[id] for id in page.ids if id in by_id]
    if not output.as_json:
        attach_waits(messages.database, rows)
        load_small_calls(messages.database, rows)
    load_envelopes(messages.database, rows)
    attach_batches(messages.database, rows)
    summaries = list(map(summary, rows))
    # A column that is the same in each row because of an option is left out.
    names = [
        name
        for name in LIST_COLUMNS
        if not options.get(name) or (name, options[name]) == ("state", State.SCHEDULED)
    ]
    searched = f" among the {page.searched:,} that were searched" if page.searched else ""
    output.answer_table(
        {"messages": summaries, "next": page.next},
        columns(names),
        [row(message, names) for message in rows],
        empty=f"There are no such {output.noun}s{searched}.",
    )
    if page.may_omit_tasks:
        output.note(
            "There are too many different subjects to search them all for a short name, so tasks "
            "outside the task modules may be missing. Use --task, or search for the path."
        )
    if page.next is not None and not output.as_json:
        output.note(f"For the next page, add --after {page.next}")


def _add_errors_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("queue", nargs="?", metavar="QUEUE", help="default: all queues")
    parser.add_argument("--limit", type=count, default=20, metavar="N", help="rows (default: 20)")


def _errors(options: Options, output: Output) -> None:
    letters = DeadLetter.objects.db_manager(options["database"])
    queue, limit = options["queue"], options["limit"]
    if output.as_json:
        counts = letters.count_by_error(queue, limit=limit)
        output.answer({"errors": [count._asdict() for count in counts]}, "")
        return
    if queue is not None:
        require_queue(letters.connection, queue)
    groups = count_own_dead_letters(letters.all(), queue)
    output.answer_table(
        None,
        (f"{output.dead_letter}s", "task", "queue", "error", "reason", "description"),
        [[size, *_cause_cells(cause)] for cause, size in groups[:limit]],
        empty=f"There are no {output.dead_letter}s{' in this queue' * bool(queue)}.",
    )
    if len(groups) > limit:
        output.note(
            f"Showing {limit:,} of {len(groups):,} rows; for all, add --limit {len(groups)}"
        )


def _cause_cells(cause: Cause) -> list[str | None]:
    """Return the task or else the queue, and the failure. Nothing is shortened: filters need it."""
    if cause.kind is None:
        return [None, cause.name, cause.error_class, cause.reason, None]
    names = map(format_cause, (cause.error_class, cause.reason))
    return [cause.name, None, *names, cause.description]


PEEK_COLUMNS = (
    "id",
    "priority",
    "age",
    "attempts",
    "blocked",
    "group",
    "limit key",
    "subject",
    "body",
)
DEAD_COLUMNS = ("id", "failed ago", "attempts", "group", "subject", "last error")


def _add_peek_arguments(parser: ArgumentParser) -> None:
    parser.add_argument("queue", metavar="QUEUE", help="name of the queue")
    parser.add_argument(
        "--failed", "--dead", dest="dead", action="store_true", help="failed ones, oldest first"
    )
    parser.add_argument("--limit", type=count, default=10, metavar="N", help="rows (default: 10)")


def _peek(options: Options, output: Output) -> None:
    queue, dead = options["queue"], options["dead"]
    model: type[Message] = DeadLetter if dead else Message
    messages = model.objects.db_manager(options["database"]).peek(queue, limit=options["limit"])
    names = DEAD_COLUMNS if dead else PEEK_COLUMNS
    noun = output.dead_letter if dead else f"ready {output.noun}"
    output.answer_table(
        {"queue": queue, "messages": [document(message) for message in messages]},
        columns(names),
        [row(message, names) for message in messages],
        empty=f"Queue {queue} has no {noun}s.",
    )


# fmt: off
SUBCOMMANDS = (
    Subcommand("list", "Find tasks, for example with --state failed.",
        _list, _add_list_arguments, "mqlite list --state failed"),
    Subcommand("errors", "Count the failed tasks by task, last error and reason.",
        _errors, _add_errors_arguments, "mqlite errors orders"),
    Subcommand("peek", "Show what runs next in a queue, or what has failed.",
        _peek, _add_peek_arguments, "mqlite peek orders --limit 3"),
)
# fmt: on
