"""The app config, and the hooks that it adds to the core. They import their code on first use."""
# ruff: noqa: PLC0415

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django.apps import AppConfig
from django.utils.translation import gettext_lazy as _

from ..extensions import extensions

if TYPE_CHECKING:
    from ..handlers import Handler
    from ..models import Message


class WorkflowsConfig(AppConfig):
    name = "django_mqlite.workflows"
    label = "mqlite_workflows"
    verbose_name = _("Workflows")
    tables: Mapping[str, tuple[str, ...]] = {"mqlite_steps": ("run", "name", "position")}

    def ready(self) -> None:
        extensions[self.label] = self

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
