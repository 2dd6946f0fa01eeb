"""Format states, times and durations for people, in the active language and time zone."""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from django.utils.text import Truncator
from django.utils.timezone import localtime
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from ..limits.quota import Quota, Window
from ..limits.state import KeyLimits, QueueLimits
from ..message import CELERY, CELERY_RETRY, LAST_VISIBLE_AT, TASK
from ..message.mail import MAIL
from ..timing import EPOCH, epoch_ms, moment
from ..types import State
from .task_terms import name_for_task, text_for_task

if TYPE_CHECKING:
    from ..models import Message

STATES = {
    State.ACTIVE: gettext_lazy("ready"),
    State.LOCKED: gettext_lazy("running"),
    State.SCHEDULED: gettext_lazy("scheduled"),
    State.DEFERRED: gettext_lazy("waiting"),
    State.COMPLETED: gettext_lazy("completed"),
    State.DEAD_LETTERED: gettext_lazy("dead-lettered"),
}

TASK_TYPES = (TASK, CELERY, MAIL)
"""The content types that are described in the words of tasks, in any project."""

SECOND, MINUTE, HOUR, DAY = 1_000, 60_000, 3_600_000, 86_400_000

PREVIEW = 50
"""The characters of a text that a list shows."""

SECONDS = re.compile(r"(?<= )([0-9]{2,12}(?:\.[0-9]+)?) s\b")
BIDI_CONTROLS = re.compile("[\u202a-\u202e\u2066-\u2069]")
BIDI_MARKS = re.compile("[\u061c\u200e\u200f]")
RIGHT_TO_LEFT = re.compile("[\u05d0-\u05f2\u0620-\u08ff\ufb1d-\ufdff\ufe70-\ufefc]")


def state_label(state: str) -> str:
    """Return the label of a state; return an unknown value unchanged."""
    return str(STATES[State(state)]) if state in STATES else state


def attempts_of(message: Message) -> int:
    """Return the deliveries, without the one that only reported the loss of a Celery task."""
    is_lost = message.content_type == CELERY and message.dead_letter_reason == "WorkerLost"
    return max(1, message.delivery_count - 1) if is_lost else message.delivery_count


def is_retrying(message: Message) -> bool:
    """Return whether the message waits for a retry. Celery's retry() sends a new message."""
    is_scheduled = message.state == State.SCHEDULED
    return is_scheduled and (message.delivery_count > 0 or message.reply_to == CELERY_RETRY)


def listed_state_label(message: Message) -> str:
    """Return the state for a list, or that the message waits for a retry or behind another one."""
    if is_retrying(message):
        return _("retrying")
    if message.state == State.DEAD_LETTERED and message.content_type in TASK_TYPES:
        return _("failed")
    if message.state == State.ACTIVE and message.blocked:
        return _("blocked")
    if message.run_wait and not message.run_wait.is_sleep:
        return state_label(State.DEFERRED)
    return state_label(message.state)


def members_of(batch: Message) -> str:
    """Return how many members of a completed batch have not succeeded; "" if all have."""
    if (counts := batch.incomplete_batch) is None:
        return ""
    failed = ngettext(
        "%(failed)d of %(total)d failed", "%(failed)d of %(total)d failed", counts.failed
    )
    pending = ngettext("%(pending)d pending", "%(pending)d pending", counts.pending)
    parts = [failed] * bool(counts.failed) + [pending] * bool(counts.pending)
    return ", ".join(parts) % counts._asdict()


def is_debounced(message: Message) -> bool:
    """Return whether the message waits for the end of a burst, so that a repeat replaces it."""
    return bool(message.state == State.SCHEDULED and message.debounce_until and message.unique_key)


def debounce_limit(message: Message) -> datetime | None:
    """Return the time until which repeats can postpone a debounced message; None for no limit."""
    until = message.debounce_until
    return until if until and epoch_ms(until) < LAST_VISIBLE_AT else None


def format_duration(ms: int, *, units: int = 2) -> str:
    """Return a duration in up to `units` units, rounded down: 14 s, 3 min 20 s, 5 h, 12 d 3 h."""
    ms = abs(ms)
    if ms < MINUTE:
        return _("%(count)s s") % {"count": f"{ms / SECOND:.3g}"}
    parts = (
        (ms // DAY, _("%(count)s d")),
        (ms % DAY // HOUR, _("%(count)s h")),
        (ms % HOUR // MINUTE, _("%(count)s min")),
        (ms % MINUTE // SECOND, _("%(count)s s")),
    )
    first = next(index for index, (count, _unit) in enumerate(parts) if count)
    return " ".join(
        unit % {"count": count} for count, unit in parts[first : first + units] if count
    )


def format_precise_duration(ms: int) -> str:
    """Return a duration, in milliseconds if it is below a second."""
    return _("%(count)s ms") % {"count": ms} if ms < SECOND else format_duration(ms)


def format_exact_duration(ms: int) -> str:
    """Return the duration of an option, without rounding: 90 d, 1 h 30 min 5 s, 1 s 500 ms."""
    rest = ms % SECOND
    whole = [format_duration(ms - rest, units=4)] if ms >= SECOND or not rest else []
    return " ".join([*whole, format_precise_duration(rest)] if rest else whole)


def format_ticks(definition: str) -> str:
    """Return the stored definition of a schedule with larger units: `every 1 d + 3 h`."""
    if not definition.startswith("every "):
        return definition
    return SECONDS.sub(lambda n: format_exact_duration(round(float(n[1]) * SECOND)), definition)


def format_estimate(ms: int) -> str:
    """Return a duration from a histogram, whose buckets are 19 % wide: ~40 ms, ~1.5 s, ~6 min."""
    units = {DAY: _("%(count)s d"), HOUR: _("%(count)s h"), MINUTE: _("%(count)s min")}
    units |= {SECOND: _("%(count)s s"), 1: _("%(count)s ms")}
    unit = next((unit for unit in units if ms > 0.9 * unit), 1)
    count = max(ms / unit, 1)
    power = 10 ** (len(str(int(count))) - 1)
    step = power / 2 if count < 3 * power else power
    return ("~" if ms else "<") + units[unit] % {"count": f"{round(count / step) * step:g}"}


def format_share(share: float) -> str:
    """Return a share from 0 to 1 as a percentage, which is not rounded to 0 % or 100 %."""
    if 0 < share * 100 < 1:
        return "<1 %"
    return f"{min(round(share * 100), 99) if share < 1 else 100} %"


def format_time(ms: int, *, now: int) -> str:
    """Return a time such as 12:30:05 (in 14 s), with the date if it is not today."""
    at, today = localtime(moment(ms) or EPOCH), localtime(moment(now) or EPOCH).date()
    text = f"{at:%H:%M:%S}" if at.date() == today else f"{at:%Y-%m-%d %H:%M:%S}"
    template = _("%(time)s (in %(length)s)") if ms > now else _("%(time)s (%(length)s ago)")
    return template % {"time": text, "length": format_duration(ms - now)}


def format_limits(limits: QueueLimits, *, now: int) -> list[str]:
    """Return a text for each limit of the queue: its use, or when there is room again."""
    texts = [format_in_flight(limits)] if limits.max_in_flight else []
    return texts + format_rates(limits.quota, cost=limits.next_cost)


def format_key_limits(
    keys: KeyLimits | None, throttled: int, number: Callable[[int], str] = str
) -> list[str]:
    """Return a text for each option about keys, and one for the messages that they throttle."""
    if keys is None:
        return []
    maximum = keys.max_in_flight
    texts = (
        maximum and _("up to %(count)s in flight per key") % {"count": number(maximum)},
        *(_("%(rate)s per key") % {"rate": rate} for rate in keys.rates),
        *(_("cost rate %(rate)s per key") % {"rate": rate} for rate in keys.cost_rates),
        keys.fair and _("fair"),
        throttled and _("%(count)s held back by keys") % {"count": number(throttled)},
    )
    return [text for text in texts if text]


def format_in_flight(limits: QueueLimits) -> str:
    """Return how many leases are held, such as `2 of 3 in flight`."""
    counts = {"in_flight": limits.in_flight, "maximum": limits.max_in_flight}
    return _("%(in_flight)d of %(maximum)d in flight") % counts


def format_rates(quota: Quota, *, cost: int = 0) -> list[str]:
    """Return the use of each rate, such as `rate 100/min: 93 left`, given the next call's cost."""
    return [format_window(quota, window, cost=cost) for window in quota.windows]


def format_window(quota: Quota, window: Window, *, cost: int = 0) -> str:
    """Return the same for one rate. A call above the whole limit fails instead of waiting."""
    name = _("cost rate %(rate)s") if window.of_cost else _("rate %(rate)s")
    state = _("%(count)s left") % {"count": window.left}
    at = quota.room_at(window.rate, window.of_cost, cost if cost <= quota.max_cost else 0)
    if at > quota.at:
        state = _("next start in %(time)s") % {"time": format_duration(at - quota.at)}
    return f"{name % {'rate': window.rate}}: {state}"


def short_error(error_class: str | None, message: str | None) -> str | None:
    """Return an error in one line, such as `KeyError: 'id'`; None if there is none."""
    return ": ".join(filter(None, (error_class, message))) or None


def format_cause(name: object, text: object = None, *, is_task: bool = True) -> str:
    """Return a stored error or reason with its text in one line, for a task in its own terms."""
    name, text = str(name or ""), str(text or "")
    if not is_task:
        return short_error(name, text) or ""
    shown = name_for_task(name)
    adds_nothing = shown != name and (text == shown or name.endswith("LeaseExpired"))
    return short_error(shown, None if adds_nothing else text_for_task(text)) or ""


def format_progress(progress: object) -> str | None:
    """Return the progress of a message, such as `40 %, page 12 of 30`; None if there is none."""
    if not isinstance(progress, dict):
        return None if progress is None else str(progress)
    fraction, text = progress.get("fraction"), progress.get("text")
    is_number = isinstance(fraction, int | float) and 0 <= fraction <= 1
    percent = f"{fraction:.0%}".replace("%", " %") if is_number else None
    return ", ".join(filter(None, (percent, str(text) if text else None))) or None


def escape_bidi(text: str) -> str:
    """Escape the invisible characters that reorder the text after them, such as U+202E.

    Right-to-left text keeps its marks, which it needs and which do no more than its letters do.
    """
    if not RIGHT_TO_LEFT.search(text):
        text = BIDI_MARKS.sub(_escaped, text)
    return BIDI_CONTROLS.sub(_escaped, text)


def _escaped(match: re.Match[str]) -> str:
    return ascii(match[0])[1:-1]


def printable(text: str) -> str:
    """Return the text on one line, with its control characters escaped.

    What a message contains must not control a terminal, and must not look like another log line.
    """
    if text.isprintable():
        return text
    return "".join(
        character if character.isprintable() else ascii(character)[1:-1] for character in text
    )


def shortened(text: str | None, length: int = PREVIEW) -> str | None:
    """Return the beginning of a text on one line, for a list."""
    line = " ".join((text or "").split())
    if len(line) <= length:  # Truncator examines every character
        return line or None
    return Truncator(line).chars(length)


def first_names(names: Sequence[str], limit: int) -> str:
    """Return the first names with commas, and an ellipsis if there are more."""
    return ", ".join(names[:limit]) + (", …" if len(names) > limit else "")


def queue_labels(queues: Iterable[str], threads: Mapping[str, int]) -> list[str]:
    """Return the queues as `--queues` spells them: `mail:2` has two threads of its own."""
    return [f"{queue}:{threads[queue]}" if queue in threads else queue for queue in queues]
