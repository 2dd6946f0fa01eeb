"""A state as a shape and a word. Its color only repeats them."""

from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.text import capfirst
from django.utils.translation import gettext

from ..models import Message
from ..queue.support.states import RETRYING
from ..types import State
from ..utils.formatting import is_retrying, listed_state_label, state_label
from .words import has_task_words

ALARM, WARNING, FINE, WORKING, IDLE = "alarm", "warn", "fine", "working", "idle"

CIRCLE, PULSE = "M1.5 8a6.5 6.5 0 1 0 13 0a6.5 6.5 0 1 0-13 0", "M1.5 8.5h3l2-5.5l3 10l2-4.5h3"

SHAPES: dict[str, tuple[str, str, str]] = {
    ALARM: (ALARM, CIRCLE, "M5.7 5.7l4.6 4.6m0-4.6l-4.6 4.6"),
    WARNING: (WARNING, "M8 2l6.5 11.5h-13z", "M8 6v3m0 2.4v.1"),
    FINE: (FINE, "", "M2.5 8.5l3.5 3.5l7.5-8"),
    WORKING: ("quiet", "", PULSE),
    IDLE: ("quiet", "", "M4 8h8"),
    RETRYING: (WARNING, "", "M13.5 9a5.5 5.5 0 1 1-1-4.2m.5-3v3.4h-3.4"),
    State.ACTIVE: ("quiet", "", "M3 4h10M3 8h10M3 12h6"),
    State.LOCKED: ("busy", "", PULSE),
    State.SCHEDULED: ("quiet", "", f"{CIRCLE}M8 4.5V8l2.5 1.5"),
    State.DEFERRED: ("quiet", "", "M4 2h8l-8 12h8z"),
}
"""The color of each mark, and the SVG paths of its area and of its lines."""
SHAPES |= {State.COMPLETED: SHAPES[FINE], State.DEAD_LETTERED: SHAPES[ALARM]}

MARK = """<span class="mqlite-state is-{}"><svg class="mqlite-icon" viewBox="0 0 16 16" \
aria-hidden="true"><path class="solid" d="{}"/><path d="{}"/></svg>{}</span>"""


def mark(shape: str, label: object) -> SafeString:
    """Return the label after one of SHAPES. HTML is not capitalized."""
    text = label if isinstance(label, SafeString) else capfirst(str(label))
    return format_html(MARK, *SHAPES.get(shape, SHAPES[IDLE]), text)


def state_word(state: str, message: Message | None = None) -> str:
    """Return the label of a stored state, in the words of the project or of the message."""
    if state != State.DEAD_LETTERED:
        return state_label(state)
    return gettext("failed") if has_task_words(message) else gettext("dead-lettered")


def state_mark(message: Message) -> SafeString:
    """Return the state that people see. It depends on attach_waits() and attach_batches()."""
    if message.state == State.DEAD_LETTERED:
        return mark(ALARM, state_word(message.state, message))
    if message.incomplete_batch:
        return mark(WARNING, listed_state_label(message))
    shape = State.DEFERRED if message.run_wait and not message.run_wait.is_sleep else message.state
    return mark(RETRYING if is_retrying(message) else shape, listed_state_label(message))
