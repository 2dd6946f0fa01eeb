"""Charts of deliveries and durations as SVG: small ones for tables, and large ones with axes."""

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from typing import NamedTuple

from django.utils.formats import number_format
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.timezone import localtime
from django.utils.translation import gettext

from ..timing import EPOCH, moment
from ..types import PeriodTally, QueueOverview
from ..utils.formatting import DAY, HOUR, MINUTE, SECOND, format_precise_duration

BARS = 20
BAR_WIDTH = 5
HEIGHT = 16
SPARKLINE = """<svg class="spark" role="img" viewBox="0 0 {width} {height}" \
preserveAspectRatio="none"><title>{title}</title>{paths}</svg>"""


def sparkline(periods: Sequence[PeriodTally]) -> SafeString:
    """Return a chart of deliveries without axes, failures on top; its title has the totals."""
    size = max(1, len(periods) // BARS)
    bars = [_sum(periods[start : start + size]) for start in range(0, len(periods), size)]
    return small_chart([(bar.completed, bar.failed) for bar in bars], totals(periods))


def small_chart(bars: Sequence[tuple[int, int]], title: str) -> SafeString:
    """Return a chart without axes. Each bar has a lower and an upper part."""
    maximum = max(map(sum, bars))
    paths = {"done": "", "failed": ""}
    for index, (lower, upper) in enumerate(bars):
        done = _height(lower, maximum, HEIGHT)
        paths["done"] += _bar(index, HEIGHT, done)
        paths["failed"] += _bar(index, HEIGHT - done, _height(upper, maximum, HEIGHT))
    return format_html(
        SPARKLINE,
        width=BAR_WIDTH * len(bars),
        height=HEIGHT,
        title=title,
        paths=format_html_join(
            "", '<path class="{}" d="{}"/>', [item for item in paths.items() if item[1]]
        ),
    )


def totals(periods: Sequence[PeriodTally]) -> str:
    """Return the number of completed and of failed deliveries."""
    total = _sum(periods)
    return gettext("%(completed)s completed, %(failed)s failed") % {
        "completed": grouped(total.completed),
        "failed": grouped(total.failed),
    }


def combined(series: Iterable[Sequence[PeriodTally]]) -> list[PeriodTally]:
    """Return the sum of each period over several queues."""
    return [_sum(periods) for periods in zip(*series, strict=True)]


def grouped(number: int) -> str:
    """Return the number with the separators of the active language."""
    return str(number) if number < 1_000 else number_format(number, force_grouping=True)


def _sum(periods: Sequence[PeriodTally]) -> PeriodTally:
    return PeriodTally(
        began_ms=periods[0].began_ms,
        completed=sum(period.completed for period in periods),
        failed=sum(period.failed for period in periods),
    )


def _height(count: int, maximum: int, full: int) -> int:
    """Return the height of a bar: 0 for no delivery, else at least 1 so that it is visible."""
    return max(1, round(full * count / maximum)) if count else 0


def _bar(index: int, bottom: int, height: int) -> str:
    """Return the SVG path of a bar, or "" for an empty one."""
    if not height:
        return ""
    width = BAR_WIDTH - 1
    return f"M{index * BAR_WIDTH} {bottom}h{width}v-{height}h-{width}z"


LEFT, RIGHT, TOP, BOTTOM = 52, 8, 26, 26
WIDTH, PLOT_HEIGHT = 740, 150
PLOT_WIDTH = WIDTH - LEFT - RIGHT
CHART = """
<svg class="mqlite-chart" role="img" viewBox="0 0 {width} {height}">
<title>{title}</title>
<text class="unit" x="{left}" y="10">{unit}</text>
{grid}
{bars}
{line}{hours}
</svg>
"""
GRID = """<path class="grid" d="M{left} {y}h{width}"/>\
<text class="value" x="{label}" y="{baseline}">{value}</text>"""
BAR = """<g class="bar"><title>{title}</title><rect class="hover" x="{x}" y="{top}" width="{step}"\
 height="{full}"/><rect class="done" x="{x}" y="{done_y}" width="{width}" height="{done}"/>\
<rect class="failed" x="{x}" y="{failed_y}" width="{width}" height="{failed}"/></g>"""

LINE = """<path d="M{left} {bottom}{path}" fill="none" stroke="currentColor" stroke-width="2.5"\
 pointer-events="none"/>"""


def hour_chart(overview: QueueOverview) -> str:
    """Return a chart of the last hour by minute."""
    unit = gettext("Attempts per minute")
    return chart(overview.minutes, unit=unit, tick_minutes=10)


def day_chart(overview: QueueOverview) -> str:
    """Return a chart of the last day by half-hour."""
    unit = gettext("Attempts per half-hour")
    return chart(overview.half_hours, unit=unit, tick_minutes=180)


class Bar(NamedTuple):
    """A period of a chart: two stacked values, and its tooltip."""

    began_ms: int
    lower: int
    upper: int
    text: str


def chart(periods: Sequence[PeriodTally], *, unit: str, tick_minutes: int) -> SafeString:
    """Return a chart of deliveries with axes; a bar shows its values when it is pointed at.

    `unit` says what a bar counts. There is a label at each `tick_minutes` of the local time.
    """
    bars = [Bar(p.began_ms, p.completed, p.failed, totals([p])) for p in periods]
    maximum = round_up(max(bar.lower + bar.upper for bar in bars))
    return _chart(bars, maximum, grouped, (unit, totals(periods)), tick_minutes)


def count_chart(bars: Sequence[Bar], *, unit: str, line: Sequence[int] = ()) -> SafeString:
    """Return a chart of the last minutes; `line` is a second series, drawn across the bars."""
    maximum = round_up(max([*line, *(bar.lower for bar in bars)]))
    step, bottom = PLOT_WIDTH / len(bars), TOP + PLOT_HEIGHT
    heights = (bottom - _height(count, maximum, PLOT_HEIGHT) for count in line)
    path = "".join(f"V{y}h{step:.2f}" for y in heights)
    drawn = format_html(LINE, left=LEFT, bottom=bottom, path=path) if line else ""
    return _chart(bars, maximum, grouped, (unit, bars[-1].text), 10, line=drawn)


def duration_chart(bars: Sequence[Bar], *, unit: str, tick_minutes: int) -> SafeString:
    """Return a chart with axes, as chart() does, of values in milliseconds."""
    longest = max(bars, key=lambda bar: bar.lower + bar.upper)
    ms = longest.lower + longest.upper
    step = next((step for step in (DAY, HOUR, MINUTE, SECOND) if ms > 0.6 * step), 1)
    maximum = round_up(-(-ms // step)) * step
    summary = f"{_local(longest):%H:%M}: {longest.text}"
    return _chart(bars, maximum, format_precise_duration, (unit, summary), tick_minutes)


def _chart(
    bars: Sequence[Bar],
    maximum: int,
    label: Callable[[int], str],
    title: tuple[str, str],
    tick_minutes: int,
    *,
    line: str = "",
) -> SafeString:
    """`title` is the unit, and a summary for screen readers."""
    step = PLOT_WIDTH / len(bars)
    lines = [(_grid_line(half, label(maximum * half // 2)),) for half in (0, 1, 2)]
    return format_html(
        CHART,
        width=WIDTH,
        height=TOP + PLOT_HEIGHT + BOTTOM,
        left=0,
        unit=title[0],
        title=": ".join(title),
        grid=format_html_join("\n", "{}", lines),
        bars=format_html_join(
            "\n",
            "{}",
            [
                (_chart_bar(bar, LEFT + index * step, step, maximum),)
                for index, bar in enumerate(bars)
            ],
        ),
        line=line,
        hours=_ticks(bars, step, tick_minutes),
    )


def round_up(number: int) -> int:
    """Return the next number of which the half is a whole number that is easy to read."""
    magnitude = 1
    while True:
        for factor in (2, 4, 6, 10):
            if number <= factor * magnitude:
                return factor * magnitude
        magnitude *= 10


def _grid_line(half: int, value: str) -> SafeString:
    y = TOP + PLOT_HEIGHT - PLOT_HEIGHT * half // 2
    return format_html(
        GRID,
        left=LEFT,
        y=y,
        width=PLOT_WIDTH,
        label=LEFT - 6,
        baseline=y + 4,
        value=value,
    )


def _chart_bar(bar: Bar, x: float, step: float, maximum: int) -> SafeString:
    done = _height(bar.lower, maximum, PLOT_HEIGHT)
    failed = _height(bar.upper, maximum, PLOT_HEIGHT)
    bottom = TOP + PLOT_HEIGHT
    return format_html(
        BAR,
        title=f"{_local(bar):%H:%M}: {bar.text}",
        x=f"{x:.1f}",
        top=TOP,
        step=f"{step:.1f}",
        full=PLOT_HEIGHT,
        width=f"{step - 1.5:.1f}",
        done_y=bottom - done,
        done=done,
        failed_y=bottom - done - failed,
        failed=failed,
    )


def _ticks(bars: Sequence[Bar], step: float, tick_minutes: int) -> SafeString:
    """Label the first bar of each tick: in some time zones, no bar begins on the hour."""
    bar_minutes = (bars[1].began_ms - bars[0].began_ms) // MINUTE
    labels = [
        (f"{LEFT + (index + 0.5) * step:.1f}", TOP + PLOT_HEIGHT + 18, f"{at:%H:%M}")
        for index, at in enumerate(map(_local, bars))
        if (at.hour * 60 + at.minute) % tick_minutes < bar_minutes
    ]
    return format_html_join("\n", '<text class="time" x="{}" y="{}">{}</text>', labels)


def _local(bar: Bar) -> datetime:
    return localtime(moment(bar.began_ms) or EPOCH)
