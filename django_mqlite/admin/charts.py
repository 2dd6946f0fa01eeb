"""Bar charts: small ones for tables, and the context of chart.html for large ones."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple

from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.timezone import localtime
from django.utils.translation import gettext, ngettext

from ..timing import EPOCH, moment
from ..types import PeriodTally
from ..utils.formatting import DAY, HOUR, MINUTE, SECOND, format_precise_duration
from .formatting import grouped

HEIGHT = 100
"""The height of the tallest possible bar, as in chart.html."""

SPARKLINE = """<svg class="mqlite-spark" role="img" viewBox="0 0 {} 100" \
preserveAspectRatio="none"><title>{}</title><path class="done" d="{}"/>\
<path class="failed" d="{}"/></svg>"""

type Chart = dict[str, Any]


class Bar(NamedTuple):
    """A period of a chart: two stacked values, its tooltip, and a value to draw as a line."""

    began_ms: int
    lower: int
    upper: int
    text: str
    line: int = 0


def sparkline(periods: Sequence[PeriodTally]) -> SafeString:
    """Return a chart of attempts without axes, the failed ones on top."""
    maximum = max(period.completed + period.failed for period in periods)
    done = failed = ""
    for x, period in enumerate(periods):
        lower, upper = _height(period.completed, maximum), _height(period.failed, maximum)
        done += f"M{x} {HEIGHT}h.8v-{lower}h-.8z"
        failed += f"M{x} {HEIGHT - lower}h.8v-{upper}h-.8z"
    return format_html(SPARKLINE, len(periods), ", ".join(_totals(periods)), done, failed)


def combined(series: Iterable[Sequence[PeriodTally]]) -> list[PeriodTally]:
    """Return the sum of each period over several queues."""
    return [_sum(periods) for periods in zip(*series, strict=True)]


def _sum(periods: Sequence[PeriodTally]) -> PeriodTally:
    return PeriodTally(
        began_ms=periods[0].began_ms,
        completed=sum(period.completed for period in periods),
        failed=sum(period.failed for period in periods),
    )


def _totals(periods: Sequence[PeriodTally]) -> tuple[str, str]:
    total = _sum(periods)
    completed = gettext("%(count)s completed") % {"count": grouped(total.completed)}
    failed = ngettext("%(count)s failed attempt", "%(count)s failed attempts", total.failed)
    return completed, failed % {"count": grouped(total.failed)}


def attempts_chart(periods: Sequence[PeriodTally], unit: str) -> Chart:
    """Return the chart of the attempts of the last hour or day; `unit` says what a bar counts."""
    bars = [Bar(p.began_ms, p.completed, p.failed, ", ".join(_totals([p]))) for p in periods]
    title = gettext("Last hour") if _is_hour(bars) else gettext("Last day")
    completed, failed = _totals(periods)
    return count_chart(bars, title, unit, done=completed, failed=failed)


def count_chart(bars: Sequence[Bar], title: str, unit: str, **legend: str) -> Chart:
    """Return a chart of counts. The keys of `legend` are the CSS classes of its series."""
    maximum = round_up(max(max(bar.lower + bar.upper, bar.line) for bar in bars))
    return _plot(bars, maximum, grouped) | {"title": title, "unit": unit, "legend": legend}


def duration_chart(bars: Sequence[Bar], title: str, **legend: str) -> Chart:
    """Return a chart of values in milliseconds."""
    ms = max(bar.lower + bar.upper for bar in bars)
    step = next((step for step in (DAY, HOUR, MINUTE, SECOND) if ms > 0.6 * step), 1)
    maximum = round_up(-(-ms // step)) * step
    return _plot(bars, maximum, format_precise_duration) | {"title": title, "legend": legend}


def _plot(bars: Sequence[Bar], maximum: int, label: Callable[[int], str]) -> Chart:
    step, tick_minutes = 100 / len(bars), 10 if _is_hour(bars) else 240
    bar_minutes = (bars[1].began_ms - bars[0].began_ms) // MINUTE
    drawn = []
    for index, bar in enumerate(bars):
        at = localtime(moment(bar.began_ms) or EPOCH)
        lower, upper = _height(bar.lower, maximum), _height(bar.upper, maximum)
        drawn.append(
            {
                "x": f"{index * step:.2f}%",
                "lower": (HEIGHT - lower, lower),
                "upper": (HEIGHT - lower - upper, upper),
                "line": HEIGHT - _height(bar.line, maximum),
                "time": f"{at:%H:%M}",
                "text": bar.text,
                # In some time zones, no bar begins on the hour.
                "is_tick": (at.hour * 60 + at.minute) % tick_minutes < bar_minutes,
            }
        )
    grid = [(HEIGHT - HEIGHT * half // 2, label(maximum * half // 2)) for half in (0, 1, 2)]
    return {"bars": drawn, "width": f"{0.8 * step:.2f}%", "grid": grid}


def _is_hour(bars: Sequence[Bar]) -> bool:
    return bars[-1].began_ms - bars[0].began_ms <= HOUR


def _height(count: int, maximum: int) -> int:
    """Return the height of a bar, which is visible even for the smallest count."""
    return max(2, round(HEIGHT * count / maximum)) if count else 0


def round_up(number: int) -> int:
    """Return the next number of which the half is a whole number that is easy to read."""
    magnitude = 1
    while True:
        for factor in (2, 4, 6, 10):
            if number <= factor * magnitude:
                return factor * magnitude
        magnitude *= 10
