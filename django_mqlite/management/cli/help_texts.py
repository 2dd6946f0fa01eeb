"""The paragraphs that `manage.py mqlite COMMAND --help` shows below the summary of a command."""

BROKER_TERMS = (
    "The commands for tasks also work on plain messages. A failed task is a dead letter, `redrive` "
    "is another name for `retry`, and `release` ends a lease."
)
"""The end of `manage.py mqlite --help` in a project with plain messages."""

DURATION = "A DURATION is a number of seconds, or has units: 500ms, 90s, 15m, 1h30m, 2d, 1w."
CLASS = (
    "CLASS is the name of an exception class without its module, such as KeyError, or another "
    "error as `mqlite errors` shows it."
)
ID = (
    "'#17' means task number 17, unless a task has that text as its id. Quote it, or the shell "
    "reads it as a comment."
)
BATCHES = (
    "The command works in batches of 1,000 tasks, each in its own transaction, so that other "
    "processes can write in between."
)
REFUSED = (
    "The command acts on every task that it can, and exits with 1 if it refused any. With "
    "--json, `refused` gives the state and the reason for each."
)
ENCODING = (
    "Input is read as UTF-8 in any locale, unless it starts with the byte order mark of UTF-16 or "
    "UTF-32 or you pass --encoding. A JSON object with a duplicate key is refused."
)
LINES = (
    "With --lines, each non-blank line is enqueued with the same options. All lines are held "
    "in memory and stored in one transaction, so an invalid line means that none is stored."
)
TENANTS = (
    "For a key or group of django-tenants, run the command through `manage.py tenant_command`."
)
RETRY = f"""
    Each task gets a fresh set of attempts. With --id or a filter such as --task, QUEUE is
    optional. With only a QUEUE, the command asks for confirmation and retries all its failed tasks.
    A task is skipped and reported if an unfinished one has its unique key. --rate also accepts a
    rate such as 100/min.

    Tasks that were discarded or revoked are left alone, unless --id or --reason Discarded selects
    them.

    {BATCHES}

    {DURATION} {CLASS}
"""

DETAILS = {
    "stats": """
        Blocked tasks wait behind the head of their group, and retrying tasks run again after a
        failure. `waiting` counts deferred work, and runs that wait for an event or children. `busy`
        counts the occupied slots of the queue's workers, including those shared with other queues.
        `errors/h` counts failed attempts. `wait` estimates the median time that due work waited for
        a worker, and `run` the median duration of an attempt.

        Workers record the last hour's figures every 15 s. The figures omit work that ended without
        a worker, and whatever a killed worker had not yet recorded.

        A second table shows the backlog, which is the ready and running tasks, of each queue with
        recent traffic. `in/min` counts the tasks that became due, including retries.

        Further tables show each queue's busiest keys, its first 10 paused keys and groups, and its
        first 10 keys with their own limits.

        With --json, `wait` and `run` give the median and the 95th percentile in seconds, and
        `blocked_by` is the id of the task that the oldest blocked task waits for.
    """,
    "list": f"""
        Without a filter, or with --group, the newest tasks come first. The tasks of a queue are
        sorted by state (running, ready, scheduled, waiting, failed, completed), and those in one
        state by queue. Failed ones are listed with the latest failure first.

        `retrying` and `blocked` cannot be combined with --group or --search. --search is
        case-sensitive and matches only ids, task names, the start of the subject and a mail's
        recipients, not bodies. --error-class, --argument, --limit-key and --runs all examine up to
        10,000 tasks per page.
        `scheduled` selects the stored state, which includes retrying tasks and runs that wait until
        a deadline.

        {CLASS}
    """,
    "errors": """
        Only the newest 100,000 are counted. The options of `retry` and `purge` accept a row's error
        and reason. --json counts by error only, and those without an error by their reason.
    """,
    "show": ID,
    "why": f"For a running task, the output ends with its last sampled stack.\n\n{ID}",
    "tail": """
        The command polls five times per second, so it misses a task that is enqueued, run and
        deleted between two polls. --failed shows at most 100 new failures per poll. --json prints
        one object per line.

        On PostgreSQL, transactions can commit out of order. To keep the tasks in order, the command
        waits up to 10 s for open transactions. It misses the tasks of a transaction that takes
        longer, or that was already open when the command started.
    """,
    "enqueue": f"{LINES}\n\n{ENCODING}\n\n{DURATION}",
    "publish": f"{LINES}\n\n{ENCODING}\n\n{DURATION}",
    "retry": RETRY,
    "redrive": RETRY,
    "purge": f"{BATCHES}\n\n{DURATION} {CLASS}",
    "limit": f"""
        Without a change, the command shows the limits, their use and the pauses. A change applies
        at once, also to waiting tasks, and keeps the other limits.

        Repeated rates apply together, and replace all previous ones of that option. The word `none`
        removes a limit, as in `--rate none`; with --key, it restores the queue's default.

        `migrate` reverts changes to a queue that the settings declare, but keeps the own limits of
        keys. These never lift the limits of the whole queue.

        {TENANTS}
    """,
    "pause": f"""
        Running tasks continue, and you can still enqueue new ones. Pausing again replaces the end,
        and the reason if you pass one.

        {TENANTS}
    """,
    "resume": f"""
        The command also ends a pause that a task has requested. A queue, its keys and its groups
        are resumed separately, so the output names the pauses that may still hold the work.

        {TENANTS}
    """,
    "cancel": REFUSED,
    "release": f"""
        The task keeps running and its outcome is ignored, so its effects outside the database may
        happen twice. The attempt still counts, so a task on its last attempt fails. An attempt that
        begins after the confirmation prompt has appeared is not released.

        {REFUSED}
    """,
    "run-now": REFUSED,
    "reschedule": f"""
        The tasks keep their ids, their attempts and their order; running ones are not changed. With
        --into, a group moves only if all of its unfinished tasks are selected and none is running.
        --run-after makes no task start earlier, unless you pass --earlier.

        {BATCHES}
    """,
    "discard": f"""
        The tasks fail with the reason Discarded. A running coroutine is cancelled. Code in a thread
        continues, but its outcome is ignored.

        {REFUSED}

        {BATCHES}
    """,
    "activate": f"{REFUSED}\n\n{BATCHES}",
    "empty": "This includes failed tasks. Rows that a foreign key refers to are kept.",
    "prune": DURATION,
    "export": f"""
        Failed tasks are written in the order of their ids, and nothing is deleted. To delete them
        afterward, run `purge` with the same selection and with --limit set to the number exported.
        Bodies are not masked, so protect the file as you protect the database.

        Each line is a JSON object, which you can filter or edit before you import it. It has the
        task's options, counts, times, reason, `properties`, `progress`, `errors` and `log`; times
        inside the last two are epoch milliseconds. The body is in `data` if it survives a round
        trip as JSON or text, and in `body_base64` otherwise.

        {DURATION} {CLASS}
    """,
    "import": f"""
        The tasks are stored as failed; use `retry` to run them. Each gets a new id and the property
        imported_from, which holds the idempotency key of the original.

        Every line is validated before anything is stored. The import is refused if the queue's
        failed_max_age, failed_max_count or failed_max_bytes would immediately delete them.

        A task is skipped if the queue already has it with the same body. You can therefore repeat
        an interrupted import, provided that you have not retried its tasks. Do not run two imports
        of the same file at once.

        The command holds one batch of up to 1,000 tasks in memory, plus about 200 bytes per task.
        It copies stdin to a temporary file first.

        {ENCODING}
    """,
    "tasks": """
        A run is one attempt. `run` and `wait` are estimated medians; p95 is the 95th percentile.
        Workers record their runs every 15 s. An attempt whose worker died counts as failed.
        `running` and `queued` are unfinished calls; a `+` means that not all were counted.

        A `jump` is a rise within the last day that chance does not explain: the median run time has
        reached three times its earlier value plus 20 ms, or the failure rate has doubled and grown
        by 10 percentage points. It takes at least 20 runs before the rise and 5 slow or failed ones
        after it. A jump ends when the task recovers, or after a day.

        Up to 200 pairs of a task and a queue are counted by name. A further pair replaces one that
        has been idle for a day, or else counts as `(other)`. A worker saves 32 pairs at a time, so
        its figures lag longer if it runs more tasks than that.

        With --json, each task also has its last 20 runs, and a `trend` by hour or by 5 minutes.
    """,
    "health": f"""
        Stopped work is a problem after 60 s, and slow work after 15 minutes. --max-age replaces
        both, but not a queue's own `health_max_age`.

        Some figures are informational and do not affect the exit code. They include the tasks that
        wait for a retry, and those that have failed in the last hour. `busy_queues` have due tasks
        but no free worker slot. `lost_workers` have been silent for a minute, or are among the last
        100 that died within the past hour. `task_jumps` are tasks that have become much slower or
        fail much more often; the help of `tasks` defines a jump. `task_warnings` are calls that run
        far longer than usual, calls of an unknown task, and workflow runs that have received a
        different event from the one they wait for.

        `silent_subscriptions` may have an incorrect filter. A subscription is listed if its filter
        has matched nothing since it was set, or if it is at least an hour old and was idle for the
        last day while another subscription to its topic received work. Work that other programs
        complete is not counted.

        {DURATION}
    """,
    "doctor": """
        The command runs the system checks, and looks for due tasks and schedules that nothing
        processes. It exits with 1 if it finds an error, but not for warnings.

        On SQLite, it also checks the file's integrity, the write-ahead log, unused space and the
        free disk space, and reports which SQLite is in use.

        On PostgreSQL, it also warns about transactions older than 10 minutes, disabled autovacuum,
        many dead rows, and a server with more than 90% of its connections in use.
    """,
    "backup": """
        The command uses SQLite's backup API. It does not block writers, but the write-ahead log
        cannot shrink until it ends. The copy gets its name only when it is complete and verified.
        SQLite's VACUUM INTO works too if another process runs it, and makes a smaller copy.

        On PostgreSQL, use pg_dump or a base backup instead.
    """,
    "vacuum": """
        SQLite reuses free pages, so you need this command only to regain disk space. It frees 1,000
        pages per transaction and requires auto_vacuum=INCREMENTAL, which is not SQLite's default.
        --full rewrites the file and enables that mode; meanwhile, other writers may fail with
        "database is locked". On PostgreSQL, autovacuum makes the command unnecessary.
    """,
    "move": """
        This command copies only the queue. The database user must own the queue's tables in the
        target, which it does if it ran `migrate`. Stop all processes first, including those that
        only enqueue.

        To move a whole project, make the target the alias 'default' before you migrate it, or your
        data migrations can run again on the old database. Then copy your own rows, and pass the old
        database's new alias to --from.

        To move a queue that has its own database, list MqliteOnlyRouter first in DATABASE_ROUTERS,
        and set MQLITE['DATABASE'] to the target's alias. Then migrate the target, and pass the old
        alias to --from. Update the setting again if you rename the alias after the move.

        If the move fails, fix the reported cause and run the command again. Until it succeeds,
        every queue operation on the target raises MoveUnfinished. Two queues cannot be merged, so
        recreate and migrate a target that holds test data. If a declared queue exists only in the
        target, delete it there. PostgreSQL cannot store text with a NUL character.
    """,
    "schedules": """
        A schedule's status is `waiting` until its next tick, `due` until a worker dispatches that
        tick, or `paused`. `skipping` means that the last tick was dropped because the previous run
        is unfinished. `failing` means that the task cannot be enqueued; the tick is retried every
        minute. `ended` means that there is no tick in the next 50 years.

        `not_started` and `changed` mean that the workers do not have this version of the schedule,
        so restart them. `clock_set_back` means that the schedule waits until the clock passes its
        last tick again; `resume` ends the wait, but ticks that ran early then run again.

        The JSON output of `why` has the status in `code`.
    """,
}
"""Blank lines separate the paragraphs, which are wrapped to the width of the terminal."""
