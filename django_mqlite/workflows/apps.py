"""The app config, and the hooks that it adds to the core. They import their code on first use."""
# ruff: noqa: PLC0415

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django.apps import AppConfig
from django.db.models.signals import post_migrate, pre_save
from django.utils.translation import gettext_lazy as _

from ..extensions import extensions

if TYPE_CHECKING:
    from django.http import HttpRequest, HttpResponse

    from ..admin.messages.page import MessagePage
    from ..handlers import Handler
    from ..models import Message
    from ..store.rows import MessageStatus
    from ..types import Explanation
    from ..verbs.inspection.explain.context import ExplainContext


def _load_message(*, instance: "Message", raw: bool, using: str, **_: Any) -> None:
    from .loaddata import RunLoad

    if raw and instance.pk is not None and (load := RunLoad.current(using)):
        load.add_message(instance)


def _delete_orphans(*, using: str, **_: Any) -> None:
    from .loaddata import delete_orphans

    delete_orphans(using)


class WorkflowsConfig(AppConfig):
    name = "django_mqlite.workflows"
    label = "mqlite_workflows"
    verbose_name = _("Workflows")
    tables: Mapping[str, tuple[str, ...]] = {"mqlite_steps": ("run", "name", "position")}

    def ready(self) -> None:
        extensions[self.label] = self
        pre_save.connect(_load_message, sender="django_mqlite.Message")
        post_migrate.connect(_delete_orphans, sender=self)

    def handler_of(self, message: "Message", handler: "Handler") -> "Handler":
        from .runs import extended

        return extended(message, handler)

    def batch_of(self, message: "Message") -> Any:
        from .batches import batch_of

        return batch_of(message)

    def sweep(self, using: str, *, limit: int) -> int:
        from .sweep import sweep

        return sweep(using, limit=limit)

    def check_new_ids(self, using: str, ids: Sequence[int]) -> None:
        from .runs import check_new_ids

        check_new_ids(using, ids)

    def before_redrive(self, using: str, ids: Sequence[int], *, in_place: bool) -> list[int]:
        from .redrives import prepare_redrive

        return prepare_redrive(using, ids, in_place=in_place)

    def before_purge(self, using: str, ids: Sequence[int]) -> None:
        from .runs import discard_open_children

        discard_open_children(using, ids)

    def send_event(self, run: "Message", name: str, value: object, *, append: bool) -> bool:
        from .events import send

        return send(run, name, value, append=append)

    def cancel_run(self, run: "Message") -> bool:
        from .events import cancel

        return cancel(run)

    def explain(
        self, using: str, message: "MessageStatus", context: "ExplainContext", usual: "Explanation"
    ) -> "Explanation":
        from .display.explain import explain

        return explain(using, message, context, usual)

    def show(self, message: "Message") -> tuple[dict[str, Any], list[str]]:
        from .display.timeline_text import show

        return show(message)

    def admin_panel(
        self, model_admin: "MessagePage", request: "HttpRequest", message: "Message"
    ) -> dict[str, Any]:
        from .display.admin_page import Panel

        return Panel(model_admin, request, message).context()

    def admin_view(
        self, model_admin: "MessagePage", request: "HttpRequest", id: int, name: str
    ) -> "HttpResponse":
        from .display.admin_actions import act

        return act(model_admin, request, id, name)
