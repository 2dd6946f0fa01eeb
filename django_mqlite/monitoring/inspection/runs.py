"""Select workflow runs by what they wait for."""

from django.utils.translation import gettext_lazy as _

from ...extensions import extensions

ALL_RUNS = "all"

RUN_REASONS = {
    ALL_RUNS: _("All"),
    "waiting": _("waiting"),
    "event": _("waiting for an event"),
    "children": _("waiting for children"),
    "sleep": _("sleeping"),
    "unused_event": _("with an unused event"),
}


def has_runs() -> bool:
    """Return whether the workflows app is installed."""
    return any(extension.runs_condition(ALL_RUNS) for extension in extensions.values())
