"""The command that runs a worker: `runworker`, and the same as `mqlite worker`."""

import os
import re
import sys
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from functools import cache, partial

from django.conf import settings
from django.core.management.base import BaseCommand, CommandError
from django.db import connections

from django_mqlite.checks import checking
from django_mqlite.checks.postgresql import checking_threads
from django_mqlite.handlers import Handler, get_handlers
from django_mqlite.handlers.discovery import log_broken_modules
from django_mqlite.handlers.periodic import all_schedules
from django_mqlite.logs import configure_default_logging
from django_mqlite.management.development import MARK
from django_mqlite.routers import queue_alias
from django_mqlite.transactions.django_internals import check_before_next_query
from django_mqlite.utils.foreign_code import get_logger
from django_mqlite.utils.platforms import system
from django_mqlite.worker.claiming.queue_threads import threads_by_queue, total_threads
from django_mqlite.worker.claiming.startup import check_writable, dormant_queues, served_queues
from django_mqlite.worker.options import (
    DEFAULT_THREADS,
    MAX_PREFETCH,
    MAX_PROCESSES,
    MAX_THREADS,
    SHUTDOWN_TIMEOUT,
    QueueSelection,
    WorkerOptions,
)
from django_mqlite.worker.processes import launch
from django_mqlite.worker.shutdown import Shutdown, shutdown_on_signals

from .metrics_port import add_metrics, check_metrics_extra, serve_metrics
from .terminal.arguments import Options, Subcommand, add_skip_checks, count, queue_names, seconds
from .terminal.output import Output, as_command_error

logger = get_logger("django_mqlite.worker")

NO_RELOAD = (
    "this worker does not reload when the code changes; in development, use `manage.py rundev`, "
    "or add --reload"
)

HELP = (
    "Run tasks. After Ctrl-C or TERM, the worker lets its running tasks finish; after a second "
    "Ctrl-C, or a TERM 5 s later, it exits immediately."
)

POOLS = ("threads", "processes")


def add_worker_arguments(parser: ArgumentParser) -> None:
    """Add the options of a worker, except --database."""
    add = parser.add_argument
    add(
        "--queues",
        type=_entries,
        action="extend",
        default=[],
        metavar="A,B:N",
        help="queues in strict order, * for all others; B:N gives B, or each queue that matches "
        "it, N threads of its own in each process (default: all queues with tasks, in turn)",
    )
    add(
        "--threads",
        type=partial(count, maximum=MAX_THREADS),
        metavar="N",
        help=f"concurrent tasks per process, up to {MAX_THREADS:,}, including the numbers in "
        f"--queues (default: {DEFAULT_THREADS}, or their sum if every queue has one)",
    )
    add(
        "--processes",
        type=partial(count, maximum=MAX_PROCESSES),
        metavar="N",
        help=f"processes, up to {MAX_PROCESSES} (default: 1; with --pool processes, one per CPU, "
        f"at most {DEFAULT_THREADS})",
    )
    add("--burst", action="store_true", help="exit when no task is ready to run")
    add("--reload", action="store_true", help="restart when code changes (for development)")
    add(
        "--pool",
        choices=POOLS,
        default="threads",
        help="run tasks in threads, or each in the main thread of a process (default: threads)",
    )
    add(
        "--exclude",
        type=queue_names,
        action="extend",
        default=[],
        metavar="A,B",
        help="queues to skip",
    )
    add("--max-messages", type=count, metavar="N", help="exit after N task attempts")
    add(
        "--max-memory",
        dest="max_memory_mb",
        type=count,
        metavar="MB",
        help="end a process that exceeds this much memory (with --processes, replace it); "
        "exceeding it before the first task is an error",
    )
    add(
        "--shutdown-timeout",
        type=seconds,
        default=SHUTDOWN_TIMEOUT,
        metavar="S",
        help=f"seconds to wait for running tasks after TERM (default: {SHUTDOWN_TIMEOUT:g})",
    )
    add(
        "--prefetch",
        type=partial(count, minimum=0, maximum=MAX_PREFETCH),
        default=0,
        metavar="N",
        help=f"reserve up to N tasks, at most {MAX_PREFETCH:,}, beyond the free threads while "
        "tasks are quick; a crash then repeats more of them (default: 0)",
    )
    add(
        "--ignore-other-machines",
        action="store_true",
        help="start even if a worker on another machine is registered",
    )
    add(
        "--no-reaper",
        dest="reaper",
        action="store_false",
        help="leave schedules, retries and cleanup to another worker or to runreaper",
    )
    add_metrics(parser)
    add_skip_checks(parser)


def run_worker_command(options: Options, check: Callable[..., None]) -> None:
    """Run a worker until a signal stops it; `check` runs the system checks."""
    configure_default_logging()
    check_worker_options(options)
    options = _with_defaults_of_pool(options)
    if options["reload"]:
        launch.prepare_reloading()
    shutdown = Shutdown()
    with as_command_error(ArgumentTypeError), ExitStack() as signals:
        signals.enter_context(shutdown_on_signals(shutdown))
        check_metrics_extra(options)
        handlers = get_handlers()
        log_broken_modules()
        using = options["database"] or queue_alias()
        check_writable(using, with_alert=not options["burst"], shutdown=shutdown)
        check_before_next_query(connections[using])  # the checks import much before they query
        # The checks explain a missing queue better, so they run first if they can.
        resolve = cache(partial(_worker_options, using, handlers, options))
        if not options["skip_checks"]:
            has_numbers = any(_given_queues(options["queues"]).values())
            threads = resolve().threads if has_numbers else options["threads"] or DEFAULT_THREADS
            with checking(using), checking_threads(threads):
                check(databases=[using])
        all_schedules()  # raises what is wrong with a schedule before a process is started
        check_before_next_query(connections[using])
        worker = resolve()
        if settings.DEBUG and not (options["reload"] or options["burst"] or MARK in os.environ):
            logger.info(NO_RELOAD)
        if not options["ignore_other_machines"]:
            launch.wait_for_other_machine(using, shutdown)
        with launch.fork_server_for(worker) as forks:  # before there are threads and sockets
            serve_metrics(using, options)
            if options["reload"]:
                restore = signals.close
                code = launch.run_reloading(worker, handlers, shutdown, restore_signals=restore)
            else:
                code = launch.run_worker(worker, handlers, shutdown, forks)
    if code:
        sys.exit(code)


def _with_defaults_of_pool(options: Options) -> Options:
    if options["pool"] == "threads":
        return {**options, "processes": options["processes"] or 1}
    cpus = min(_cpu_count(), DEFAULT_THREADS)  # each process needs database connections
    return {**options, "processes": options["processes"] or cpus, "threads": 1}


def _cpu_count() -> int:
    """Return the number of usable CPUs, or the one that the user has given Python."""
    chosen = sys._xoptions.get("cpu_count") or os.environ.get("PYTHON_CPU_COUNT")  # noqa: SLF001
    if chosen and chosen != "default":
        return os.cpu_count() or 1
    return system.usable_cpus()


def _worker_options(using: str, handlers: Mapping[str, Handler], options: Options) -> WorkerOptions:
    given = _given_queues(options["queues"])
    # call_command() passes options without parsing them.
    included, excluded = list(given), queue_names(options["exclude"])
    queues = served_queues(using, handlers, included, excluded)
    selection = QueueSelection(tuple(included or ["*"]), tuple(excluded))
    dormant = dormant_queues(using, handlers, selection)
    own = threads_by_queue((*queues, *dormant), given)
    in_main_thread = options["pool"] == "processes"
    return WorkerOptions(
        using=using,
        queues=queues,
        dormant_queues=dormant,
        selection=selection,
        round_robin=not given,
        threads=total_threads((*queues, *dormant), own, options["threads"]),
        queue_threads=own,
        children=options["processes"] if in_main_thread or options["processes"] > 1 else 0,
        in_main_thread=in_main_thread,
        **{name: options[name] for name in OPTIONS},
    )


def _given_queues(value: str | Iterable[str]) -> dict[str, int | None]:
    """Return the names and patterns of --queues in order, each with its number of threads."""
    given: dict[str, int | None] = {}
    with as_command_error(ArgumentTypeError):
        entries = _entries(value)
    for name, threads in map(_name_and_threads, entries):
        if name in given and (threads or given[name]):
            raise CommandError(f"--queues has {name!r} twice: name it once, with one number.")
        given[name] = threads
    return given


def _entries(value: str | Iterable[str]) -> list[str]:
    """Return the entries as queue_names() does, but including repeated ones."""
    items = value.split(",") if isinstance(value, str) and queue_names(value) else value
    return [item.strip() for item in items if item.strip()]


def _name_and_threads(entry: str) -> tuple[str, int | None]:
    name, *number = map(str.strip, re.split(r":(?![A-Za-z*])", entry, maxsplit=1))
    with suppress(ArgumentTypeError):
        if name:
            return name, count(number[0], maximum=MAX_THREADS) if number else None
    raise CommandError(
        f"Invalid queue {entry!r} in --queues: use NAME, or NAME:THREADS with a whole number from "
        f"1 to {MAX_THREADS}, such as mail:2."
    )


def check_worker_options(options: Options) -> None:
    """Check each option and their combination, because call_command() does not parse them."""
    given = _given_queues(options["queues"])
    for name, maximum in (("threads", MAX_THREADS), ("processes", MAX_PROCESSES)):
        if options[name] is not None and not 1 <= options[name] <= maximum:
            raise CommandError(f"--{name} must be from 1 to {maximum:,}, not {options[name]:,}.")
    if not 0 <= options["prefetch"] <= MAX_PREFETCH:
        raise CommandError(
            f"--prefetch must be from 0 to {MAX_PREFETCH:,}, not {options['prefetch']:,}."
        )
    if options["prefetch"] and any(given.values()):
        raise CommandError(
            "--prefetch needs threads that all queues share: leave out the numbers in --queues, or "
            "start a separate worker for the queue with the quick tasks."
        )
    if options["reload"] and (options["processes"] or 1) > 1:
        raise CommandError("--reload runs one process: leave out --processes.")
    if options["pool"] not in POOLS:
        raise CommandError(f"--pool must be threads or processes, not {options['pool']!r}.")
    if options["pool"] == "processes":
        _check_process_pool(options)


def _check_process_pool(options: Options) -> None:
    if options["reload"]:
        raise CommandError("--reload runs one process with threads: leave out --pool.")
    if options["threads"] not in (None, 1) or any(_given_queues(options["queues"]).values()):
        raise CommandError(
            "--pool processes runs one task per process: use --processes instead of --threads "
            "and of numbers in --queues."
        )


OPTIONS = ("prefetch", "burst", "max_messages", "max_memory_mb", "shutdown_timeout", "reaper")
"""The options that are passed to WorkerOptions unchanged."""


def _worker(options: Options, output: Output) -> None:
    command = BaseCommand()
    command.stderr = output.stderr
    run_worker_command(options, command.check)


SUBCOMMANDS = (
    Subcommand(
        "worker",
        "Run a worker, as `manage.py runworker` does.",
        _worker,
        add_worker_arguments,
        "mqlite worker --queues emails --threads 8",
        prints_json=False,
    ),
)
