"""The hooks through which the core runs, redrives and explains workflows and batches."""

from collections.abc import Mapping

from ..extensions.app_hooks import WorkflowHooks
from . import batches, erasure, runs
from .display import waiting_runs
from .display.explain import explain
from .display.retry_advice import discard_warnings, retry_advice, retry_refusal
from .recovery import claimed_children, edits, redrives, reopening
from .steps.attempts import serving
from .store import Steps
from .sweep import sweep


class WorkflowsExtension(WorkflowHooks):
    tables: Mapping[str, tuple[str, ...]] = {"mqlite_steps": ("run", "name", "position")}
    has_runs = True
    admin_hooks = "django_mqlite.workflows.display.admin_page.RunAdminHooks"
    command_hooks = "django_mqlite.workflows.display.commands.RunCommandHooks"

    sweep = staticmethod(sweep)
    sweep_probe = Steps.ANY_UNSEEN.sql
    wrap_handler = staticmethod(runs.extended)
    discard_stopped = staticmethod(claimed_children.discard_stopped)
    serving = staticmethod(serving)
    on_edit = staticmethod(edits.replace_child)
    has_started = staticmethod(runs.has_started)
    batch_of = staticmethod(batches.batch_of)
    incomplete_batches = staticmethod(waiting_runs.incomplete_batches)
    progress_of = staticmethod(runs.progress_of)
    explain = staticmethod(explain)
    count_within = staticmethod(runs.count_within)
    wakeable_runs = staticmethod(runs.wakeable_runs)
    without_due_time = staticmethod(redrives.without_due_time)
    check_new_ids = staticmethod(runs.check_new_ids)
    check_rescheduled = staticmethod(runs.check_rescheduled)
    before_redrive = staticmethod(redrives.prepare_redrive)
    can_redrive_any = staticmethod(redrives.can_redrive_any)
    after_redrive = staticmethod(redrives.reopen_members)
    reopening = staticmethod(reopening.reopening)
    retry_refusal = staticmethod(retry_refusal)
    discard_warnings = staticmethod(discard_warnings)
    retry_advice = staticmethod(retry_advice)
    before_purge = staticmethod(runs.discard_open_children)
    on_purge = staticmethod(erasure.on_purge)
    containing = staticmethod(erasure.containing)
    mentioning = staticmethod(erasure.mentioning)
    erase = staticmethod(erasure.erase)
    runs_condition = staticmethod(waiting_runs.runs_condition)
    waits_of = staticmethod(waiting_runs.waits_of)
    count_timed_waits = staticmethod(waiting_runs.count_timed_waits)
    warnings = staticmethod(waiting_runs.unused_events)
