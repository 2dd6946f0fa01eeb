"""The search and the filters of a list in words, for confirmations, empty lists and the log."""

from typing import Any

from django.contrib.admin.views.main import SEARCH_VAR
from django.http import HttpRequest
from django.utils.translation import gettext

from ...monitoring.inspection.plain_states import RUN_REASONS
from ..base import BaseAdmin
from ..formatting import LazyText, displayable
from ..words import shown_name
from .causes import CAUSE, chosen_cause, failure_names, has_private_names, task_name, with_cause
from .tabs import STATE_LABELS


def looked_for(
    model_admin: BaseAdmin, request: HttpRequest, *, for_log: bool = False
) -> list[tuple[LazyText, str]]:
    """Return label and value of the search and of each filter of the list.

    The log omits all that can derive from arguments: it may be private, and outlives the calls.
    """
    filters: Any = model_admin.get_list_filter(request)
    labels: dict[str, LazyText] = {SEARCH_VAR: gettext("search")}
    labels |= {list_filter.parameter_name: list_filter.title for list_filter in filters}
    values = {name: _value(name, value) for name in labels if (value := request.GET.get(name))}
    if CAUSE in values:
        values[CAUSE] = _cause(model_admin, request, for_log=for_log)
    if for_log:
        private = {f.parameter_name for f in filters if getattr(f, "is_private", False)}
        values |= dict.fromkeys(values.keys() & {*private, "reason", SEARCH_VAR}, "…")
    return [(labels[name], value) for name, value in values.items()]


def _value(parameter: str, value: str) -> str:
    if parameter in ("error_class", "reason"):
        return shown_name(value)
    labels: dict[str, Any] = {"runs": RUN_REASONS, "state": STATE_LABELS}
    return displayable(str(labels.get(parameter, {}).get(value, value)))


def _cause(model_admin: BaseAdmin, request: HttpRequest, *, for_log: bool) -> str:
    if model_admin.hides_rows(request) or not (cause := chosen_cause(request)):
        return gettext("the chosen group")
    names = [shown_name(cause.error_class) or "…"]
    if not for_log:
        letters = model_admin.get_queryset(request).filter(with_cause(cause))
        ids = list(letters.values_list("pk", flat=True)[:1]) if has_private_names(cause) else []
        examples: list[Any] = model_admin.rows_of(request, ids) if ids else []
        names = failure_names(cause, next(iter(examples), None))
    return " · ".join([task_name(cause), *names])
