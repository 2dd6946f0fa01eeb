"""Select workflow runs by what they wait for."""

from django.utils.translation import gettext_lazy as _

ALL_RUNS = "all"

RUN_REASONS = {
    ALL_RUNS: _("All"),
    "waiting": _("waiting"),
    "event": _("waiting for an event"),
    "children": _("waiting for children"),
    "sleep": _("sleeping"),
    "unused_event": _("with an unused event"),
}
