"""The panel on the admin page of a run or a child: the timeline, its buttons, and the parent."""

from collections.abc import Iterable
from functools import partial
from itertools import chain
from typing import Any

from django.core.paginator import Paginator
from django.db.models import Q
from django.http import HttpRequest, HttpResponse
from django.utils.http import urlencode
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...admin.formatting import clock_time, displayable, preformatted, time_with_age, with_code
from ...admin.marks import ALARM, FINE, IDLE, WARNING, mark
from ...admin.messages.actions import REDRIVE, is_permitted
from ...admin.messages.attempts import emphasized
from ...admin.messages.content import ContentView, content_of
from ...admin.messages.page import AdminHooks, MessagePage, sequence_number
from ...admin.messages.single_actions import offered_actions
from ...message.task_properties import WORKFLOW_ROLE
from ...models import Message
from ...monitoring.inspection.privacy import has_masks, reader_sees
from ...timing import epoch_ms
from ...types import State
from ...utils.formatting import format_precise_duration
from ...utils.task_terms import name_for_task
from ...utils.validation import clamped
from ..apps import WorkflowsConfig
from ..models import Step
from ..recovery.doubts import doubts_of
from ..recovery.redrives import Family, has_ended, reopened_steps
from ..recovery.resuming import can_cancel
from ..runs import is_run
from ..store import BATCH, CANCEL, Counts
from .admin_actions import (
    CANCEL_RUN,
    RESUME,
    RETRY_MEMBERS,
    act,
    failed_members,
    may_cancel,
    may_retry_members,
    may_send,
)
from .retry_advice import next_action
from .timeline import (
    Timeline,
    awaited_events,
    can_resume,
    name_of,
    outcome_of,
    parent_of,
    status_of,
)

PAGE = 50
"""The number of steps on a page, or of the children of one step."""

MAX_VALUE = 16_384
"""A longer value is only on the page of its step, because masking it takes time."""

BY_ORDINAL = ":"
"""No name of a project's step begins with it."""

NAMES = {BATCH: _("Calls of the batch"), CANCEL: _("Cancellation")}
KINDS = {
    **dict.fromkeys(("wait", "receive", "event"), _("event")),
    "sleep": _("sleep"),
    "version": _("version"),
}
STATUSES = {
    "done": (FINE, _("done")),
    "failed": (ALARM, _("error")),
    "retried": (WARNING, _("retried since its failure")),
    "in_doubt": (WARNING, _("in doubt")),
    "timed_out": (WARNING, _("timed out")),
    "cancelled": (WARNING, _("cancelled")),
    "pending": (State.ACTIVE, _("pending")),
    "waiting": (State.DEFERRED, _("waiting")),
    "requested": (WARNING, _("requested")),
    "stopped": (IDLE, _("not finished")),
    "early": (IDLE, _("received, not read yet")),
}


class Panel:
    """The last page of the timeline. `?page=` selects another, and `?step=` one step."""

    def __init__(self, model_admin: MessagePage, request: HttpRequest, message: Message) -> None:
        self._admin = model_admin.admin_of(Message) or model_admin
        """The admin of other messages, which need not be dead letters."""
        self._own_admin, self._request, self._message = model_admin, request, message

    def context(self) -> dict[str, Any]:
        """Return the additions to the context of the message's page."""
        context: dict[str, Any] = {"panel": "admin/mqlite_workflows/timeline.html"}
        if (parent := parent_of(self._message)) and (runs := self._visible([parent.run])):
            url = self._admin.url("change", parent.run)
            label = _label(parent, self._admin.content_view(self._request, runs[parent.run]))
            context["parent"] = {"id": parent.run, "url": url, "step": label}
            context["parent_has_stopped"] = self._has_to_be_resumed(parent)
        if parent and self._message.state == State.DEAD_LETTERED:
            family = Family(str(self._message._state.db))
            if family.left_behind([self._message.pk]):
                context |= {"has_moved_on": True, "is_member": parent.name == BATCH}
                if parent.name != BATCH:
                    context["links"] = []  # an edit would be refused
        if not is_run(self._message):
            return context
        with reader_sees(lambda content_type, task: content_of(self._message).is_unmasked):
            context |= self._timeline() | {"advice": with_code(next_action(self._message))}
        return context | self._buttons(context["steps"])

    def _has_to_be_resumed(self, child: Step) -> bool:
        """Return whether the child was retried, but its run has stopped at its failure."""
        if self._message.state == State.DEAD_LETTERED or child.name == BATCH:
            return False
        using = str(self._message._state.db)
        run = Message.objects.using(using).filter(pk=child.run, state=State.DEAD_LETTERED).first()
        return bool(run and child.name in reopened_steps(using, run.pk) and can_resume(run))

    def _buttons(self, steps: list[dict[str, Any]]) -> dict[str, Any]:
        admin, request, run = self._own_admin, self._request, self._message
        actions = offered_actions(admin, request, run)
        actions = [(RESUME if a.name == REDRIVE.name else a, url) for a, url in actions]
        links, url_of = [], partial(admin.url, "extension", run.pk, WorkflowsConfig.label)
        if (doubts := doubts_of(run)) and is_permitted(admin, request, RESUME, run):
            links.append((gettext("Resume…"), url_of("resume")))
            actions = [(action, url) for action, url in actions if action is not RESUME]
        if can_cancel(run) and may_cancel(admin, request, run):
            actions.append((CANCEL_RUN, url_of("cancel")))
        if may_retry_members(admin, request, run) and failed_members(run.pk):
            actions.insert(0, (RETRY_MEMBERS, url_of("members")))
        is_open = run.state != State.COMPLETED and not has_ended(str(run._state.db), run.pk)
        is_open = is_open and (run.state != State.DEAD_LETTERED or can_resume(run))
        if is_open and run.properties[WORKFLOW_ROLE] == "run" and may_send(admin, request, run):
            names = (name for step in steps for name in step["events"][:1])
            query = urlencode([("name", name) for name in names if content_of(run).may_name(name)])
            url = url_of("send")
            links.append((gettext("Send an event"), f"{url}?{query}" if query else url))
        waits = [step for step in steps if step["status"] == "waiting"]
        if waits:
            actions.sort(key=lambda item: item[0] is not CANCEL_RUN)
        return {
            "actions": actions,
            "links": links,
            "doubt": displayable(content_of(run).name(doubts[0].step)) if doubts else None,
            "is_waiting": bool(waits or doubts),
            "is_awaiting_event": any(step["events"] for step in waits),
        }

    def _timeline(self) -> dict[str, Any]:
        timeline = Timeline(str(self._message._state.db), self._message.pk)
        name, number = (self._request.GET.get(key, "") for key in ("step", "page"))
        if only := self._chosen_step(timeline, name):
            page = Paginator(timeline.children(only.name), PAGE).get_page(number)
            steps, children = [only], {only.name: timeline.after_retries(page)}
        else:
            paginator = Paginator(timeline.steps(), PAGE, orphans=PAGE // 5)
            page = paginator.get_page(number or paginator.num_pages)
            steps, children = list(page), timeline.first_children(list(page))
        counts, content = timeline.counts(steps), content_of(self._message)
        messages = self._visible(child.child for child in chain(*children.values()))
        rows = [
            {
                **self._row(step, content, counts.get(step.name), in_full=bool(only)),
                "children": self._children(children.get(step.name, []), messages),
            }
            for step in steps
        ]
        query = only and urlencode({"step": name})
        warning = timeline.state().warning  # it names steps
        warning = with_code((warning and content_of(self._message).error(warning)) or "")
        return {"steps": rows, "page": page, "only": query, "warning": warning}

    def _chosen_step(self, timeline: Timeline, text: str) -> Step | None:
        """Return the step whose _address() the text is."""
        ordinal = sequence_number(text.removeprefix(BY_ORDINAL)) or 0
        steps = timeline.steps().filter(Q(name=text) | Q(ordinal=clamped(ordinal) or None))
        is_valid = text and "\0" not in text
        return next((s for s in steps if self._address(s) == text), None) if is_valid else None

    def _address(self, step: Step) -> str:
        """Return the value of `?step=`, which does not reveal a hidden name."""
        is_shown = step.name in NAMES or content_of(self._message).may_name(name_of(step))
        return step.name if is_shown else f"{BY_ORDINAL}{step.ordinal}"

    def _visible(self, ids: Iterable[int | None]) -> dict[int, Message]:
        """Return those of the messages that are stored and that the user may view."""
        rows = self._admin.get_queryset(self._request).filter(pk__in=list(ids)).order_by()
        rows = rows.defer("errors", "log", "result", *(() if has_masks() else ("body",)))
        return {row.pk: row for row in rows if self._admin.has_view_permission(self._request, row)}

    def _children(self, children: list[Step], messages: dict[int, Message]) -> list[dict[str, Any]]:
        """Mask each outcome as on the child's own page, which only the child's body allows."""
        rows = []
        sees_all = bool(children) and self._admin.may_view_every_row(self._request)
        for child in children:
            if message := messages.get(child.child or 0):
                row = self._row(child, self._admin.content_view(self._request, message))
                url = self._admin.url("change", message.pk)
                task = displayable(message.subject or "")
                rows.append(row | {"id": child.child, "url": url, "task": task})
            elif sees_all:
                permitted = content_of(self._message).is_unmasked
                row = self._row(child, ContentView(self._message, permitted=permitted))
                rows.append(row | {"id": child.child, "url": None})
        return rows

    def _row(
        self,
        step: Step,
        content: ContentView,
        counts: Counts | None = None,
        *,
        in_full: bool = False,
    ) -> dict[str, Any]:
        status = status_of(step, self._message, counts)
        start, end = step.started_at, step.finished_at
        row = {
            "label": _label(step, content_of(self._message)),
            "kind": KINDS.get(step.kind),
            "status": status,
            "counts": counts,
            "total": sum(counts or ()),
            "level": STATUSES[status][0],
            "mark": mark(*STATUSES[status]),
            "events": awaited_events(step),
            "started": clock_time(start),
            "took": start and end and format_precise_duration(epoch_ms(end) - epoch_ms(start)),
            "due": time_with_age(step.due) if status == "waiting" else "",
            "url": "?" + urlencode({"step": self._address(step)}),
        }
        if step.state == "done" and len(step.value or "") > MAX_VALUE and not in_full:
            return row | {"is_long": True}
        value, error = outcome_of(step, content.name)
        if error:
            text, traceback = (
                error[key] and content.error(error[key]) for key in ("message", "traceback")
            )
            name = name_for_task(error["class"] or "")
            row["error"] = displayable(": ".join(filter(None, (name, text))))
            row["traceback"] = traceback and emphasized(traceback)
        elif value is not None:
            text = content.value(name_of(step), value)
            row |= {"is_hidden": True} if text is None else {"value": preformatted(text)}
        return row


def _label(step: Step, run: ContentView) -> str:
    return displayable(str(NAMES.get(step.name) or run.name(name_of(step))))


class RunAdminHooks(AdminHooks):
    def panel(self, page: MessagePage, request: HttpRequest, message: Message) -> dict[str, Any]:
        return Panel(page, request, message).context()

    def view(self, page: MessagePage, request: HttpRequest, id: int, name: str) -> HttpResponse:
        return act(page, request, id, name)
