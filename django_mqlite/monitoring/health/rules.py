"""The table of rules, which the commands, the overview, the metrics and the alerts all use.

A rule's check yields symptoms, and its kind decides from when on a symptom is a problem.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from django.utils.translation import gettext_lazy as _

from . import calls, failures, pauses, project, queues, schedules
from .survey import Survey, Symptom

FATAL = "fatal"
"""No worker can overcome it: a problem at once, and an error in `doctor`."""
STOPPED = "stopped"
"""A fact: a problem after the maximum age, or at once if the symptom has no duration."""
SLOW = "slow"
"""A judgment: a warning after the maximum age, and a problem after the queue's `health_max_age`."""
EARLY = "early"
"""A warning at once, until another rule reports its subject. It is never a problem."""
NOTICE = "notice"
"""A warning whose check decides when it is due. It is never a problem."""
HINT, SETUP = "hint", "setup"
"""Never problems: a warning about a call, and one that only `doctor` shows."""
DEPLOYMENT = "deployment"
"""A warning that only the commands `health` and `doctor` show. It may query other databases."""

QUEUE, TASK, SCHEDULE, PROJECT = "queue {queue}", "task {queue} {task}", "schedule {schedule}", ""
"""The scopes, as templates of Problem.key. Workers of different releases must agree on them."""


class Rule(NamedTuple):
    code: str
    kind: str
    scope: str
    check: Callable[[Survey], Iterable[Symptom]]
    title: object = ""
    """The overview's text. It names no task or message, which a user may not be allowed to see."""


# If several rules find a problem with the same subject, only the first one reports it.
# fmt: off
RULES = (
    Rule("copied_database", FATAL, PROJECT, project.copied_database,
         _("workers refuse the database as a copy")),
    Rule("sequence_behind", FATAL, PROJECT, project.sequence_behind,
         _("new ids are too low")),
    Rule("low_disk_space", FATAL, PROJECT, project.full_disk, _("the disk is nearly full")),
    Rule("broken_code", FATAL, PROJECT, schedules.broken_code,
         _("tasks or schedules cannot be loaded")),
    Rule("database_fails", STOPPED, PROJECT, project.unwritable,
         _("the database accepts no writes")),
    Rule("clock_set_back", STOPPED, PROJECT, schedules.stopped_schedules,
         _("schedules have stopped because the clock was set back")),
    Rule("large_wal", STOPPED, PROJECT, project.large_wal, _("the write-ahead log is too large")),
    Rule("long_transaction", STOPPED, PROJECT, project.long_transaction,
         _("a transaction has been open for too long")),

    Rule("unserved", STOPPED, QUEUE, queues.unserved, _("no worker serves queue %(queue)s")),
    Rule("stuck", STOPPED, QUEUE, calls.behind_discarded,
         _("queue %(queue)s waits for code that does not stop")),
    Rule("late", STOPPED, QUEUE, queues.unswept, _("queue %(queue)s is late")),
    Rule("late", STOPPED, QUEUE, queues.unclaimed, _("queue %(queue)s is late")),
    Rule("stuck", STOPPED, QUEUE, calls.behind_stopped,
         _("queue %(queue)s is stuck behind a call")),
    Rule("late", SLOW, QUEUE, queues.backlog, _("queue %(queue)s has a backlog")),
    Rule("stuck", SLOW, QUEUE, calls.behind_slow, _("work in queue %(queue)s waits behind a call")),
    Rule("hung", SLOW, QUEUE, calls.hung, _("a call in queue %(queue)s takes unusually long")),
    Rule("late", STOPPED, QUEUE, partial(schedules.expiring, is_slow=False),
         _("work expires in queue %(queue)s")),
    Rule("late", SLOW, QUEUE, partial(schedules.expiring, is_slow=True),
         _("work expires in queue %(queue)s")),
    Rule("no_worker", EARLY, QUEUE, queues.without_worker),
    Rule("paused", NOTICE, QUEUE, pauses.without_end, _("work in queue %(queue)s is still paused")),
    Rule("paused", NOTICE, QUEUE, pauses.key_outages, _("work in queue %(queue)s is still paused")),

    Rule("unknown_task", STOPPED, TASK, failures.unknown_task,
         _("workers lack a task of queue %(queue)s")),
    Rule("in_doubt", STOPPED, TASK, failures.in_doubt, _("a run is in doubt in queue %(queue)s")),
    Rule("crashing", STOPPED, TASK, failures.crashing,
         _("a call kills the workers of queue %(queue)s")),
    Rule("task_fails", STOPPED, TASK, failures.failing, _("work keeps failing in queue %(queue)s")),
    Rule("task_fails", STOPPED, TASK, schedules.failed_ticks,
         _("work keeps failing in queue %(queue)s")),
    Rule("task_fails", SLOW, TASK, partial(failures.failing, is_slow=True),
         _("work is delayed in queue %(queue)s")),
    Rule("task_fails", SLOW, TASK, pauses.outages, _("work is delayed in queue %(queue)s")),

    Rule("not_loaded", STOPPED, SCHEDULE, schedules.not_loaded,
         _("workers lack schedule %(schedule)s")),
    Rule("overdue", STOPPED, SCHEDULE, schedules.overdue, _("schedule %(schedule)s is overdue")),
    Rule("failing", STOPPED, SCHEDULE, schedules.cannot_enqueue,
         _("schedule %(schedule)s cannot enqueue its work")),
    Rule("skipping", STOPPED, SCHEDULE, partial(schedules.lost_ticks, is_slow=False),
         _("schedule %(schedule)s drops its ticks")),
    Rule("skipping", SLOW, SCHEDULE, partial(schedules.lost_ticks, is_slow=True),
         _("schedule %(schedule)s drops its ticks")),
    Rule("no_dispatcher", NOTICE, PROJECT, schedules.without_dispatcher, _("no worker is running")),

    Rule("timed_out", HINT, TASK, partial(calls.warnings, code="timed_out")),
    Rule("long_running", HINT, TASK, partial(calls.warnings, code="long_running")),
    Rule("unknown_task", HINT, TASK, partial(calls.warnings, code="unknown_task")),
    Rule("rejected", HINT, TASK, failures.rejected),
    Rule("unused_event", HINT, TASK, partial(calls.warnings, code="unused_event")),

    Rule("other_database", DEPLOYMENT, PROJECT, project.stranded_work),
    Rule("mounted_file", DEPLOYMENT, PROJECT, project.file_is_mounted),

    Rule("no_alert_mail", SETUP, PROJECT, project.no_alert_mail),
    Rule("free_pages", SETUP, PROJECT, project.free_pages),
    Rule("low_disk_space", SETUP, PROJECT, project.small_disk),
    Rule("no_autovacuum", SETUP, PROJECT, project.no_autovacuum),
    Rule("dead_rows", SETUP, PROJECT, project.dead_rows),
    Rule("few_connections", SETUP, PROJECT, project.few_connections),
)
# fmt: on

ALARMS = tuple(rule for rule in RULES if rule.kind not in (HINT, SETUP, DEPLOYMENT))
SCOPES = {rule.code: rule.scope for rule in RULES}


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Work that should happen and does not. Names that do not apply are "".

    `text` says what has stopped and why, and `advice` what to do next. Both are in the active
    language, and never quote a body or the text of a task's error.
    """

    code: str
    text: str
    advice: str
    queue: str = ""
    task: str = ""
    schedule: str = ""
    message: int | None = None
    """The sequence number of the message to look at first."""

    def __str__(self) -> str:
        return f"{self.text} {self.advice}"

    @property
    def key(self) -> str:
        """The problem's identity, which stays the same if an unserved queue becomes a late one."""
        template = SCOPES.get(self.code) or self.code
        return template.format(queue=self.queue, task=self.task, schedule=self.schedule)


class Finding(NamedTuple):
    """The result of a rule: a problem, or else a warning with the same details."""

    rule: Rule
    details: Problem
    is_problem: bool


def examine(survey: Survey, rules: Iterable[Rule] = ALARMS) -> list[Finding]:
    """Apply the rules; return the problems, followed by the warnings. Changes nothing."""
    findings: list[Finding] = []
    for rule in rules:
        problems = [f.details for f in findings if f.is_problem or rule.kind == EARLY]
        subjects = {(problem.key, problem.task) for problem in problems}
        named = {problem.message for problem in problems} if rule.kind == HINT else set()
        for symptom in rule.check(survey):
            if symptom.lasted_ms > survey.max_age(symptom.queue) and symptom.message not in named:
                finding = _finding(survey, rule, symptom)
                if (finding.details.key, symptom.task) not in subjects:
                    findings.append(finding)
    return sorted(findings, key=lambda finding: not finding.is_problem)


def _finding(survey: Survey, rule: Rule, symptom: Symptom) -> Finding:
    details, is_problem = symptom._asdict(), rule.kind in (FATAL, STOPPED)
    lasted_ms, is_usual = details.pop("lasted_ms"), details.pop("is_usual")
    if rule.kind == SLOW:
        is_problem = lasted_ms > survey.slow_age(symptom.queue) and not is_usual
        setting = f"MQLITE['QUEUES'][{symptom.queue!r}]['health_max_age']"
        if survey.all_queues[symptom.queue].is_subscription:  # it cannot be declared there
            setting = "MQLITE['HEALTH_MAX_AGE']"
        if is_problem:
            details["advice"] += _(" If this is normal, raise %(setting)s.") % {"setting": setting}
    return Finding(rule, Problem(code=rule.code, **details), is_problem)
