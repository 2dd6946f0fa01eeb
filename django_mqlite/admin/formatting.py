"""Numbers, times, bodies and JSON as text and HTML."""

import json
import re
import textwrap
from collections.abc import Callable, Collection, Iterable
from datetime import datetime
from typing import TYPE_CHECKING

from django.utils.formats import number_format
from django.utils.html import conditional_escape, format_html, format_html_join
from django.utils.safestring import SafeString, mark_safe
from django.utils.timezone import localtime
from django.utils.translation import gettext, override

from .. import message, timing
from ..timing import epoch_ms, moment
from ..utils.formatting import (
    DAY,
    HOUR,
    MINUTE,
    SECOND,
    escape_bidi,
    format_duration,
    format_exact_duration,
    format_time,
    shortened,
)

if TYPE_CHECKING:
    from django_stubs_ext import StrOrPromise

type LazyText = StrOrPromise
"""A text that may be translated lazily."""

MAX_CHARACTERS = 20_000
MAX_HEX_BYTES = 4_096
PREVIEW_CHARACTERS = 80


def displayable(text: str) -> str:
    """Escape what a page cannot show: lone surrogates, NUL and bidirectional controls."""
    return escape_bidi(text).replace("\0", "\\0").encode(errors="backslashreplace").decode()


def preview(text: str | None) -> str | None:
    """Return the beginning of a text, for a list."""
    return shortened(displayable(text or ""), PREVIEW_CHARACTERS)


def grouped(number: int) -> str:
    """Return the number with the separators of the active language."""
    return str(number) if number < 1_000 else number_format(number, force_grouping=True)


def linked(text: str, url: str) -> str:
    """Return the text as a link, or unchanged without a URL."""
    return format_html('<a href="{}">{}</a>', url, text) if url else text


def joined(*parts: object) -> SafeString:
    """Return the parts that are not empty, with dots between them."""
    return format_html_join(" · ", "{}", [(part,) for part in parts if part])


def preformatted(text: str) -> SafeString:
    """Return the text as HTML, truncated if it is long; long lines scroll in their box."""
    return format_html(
        '<pre class="mqlite-pre" tabindex="0">{}</pre>', truncated(displayable(text))
    )


def time_with_age(at: datetime | None) -> str:
    """Return the time with its seconds and its age, and the whole date as a tooltip; "" if None."""
    return _time_element(at, format_time(epoch_ms(at), now=timing.now_ms())) if at else ""


def rough(ms: int) -> str:
    """Return a duration in its largest unit, rounded down."""
    return format_duration(max(0, ms - ms % SECOND), units=1)


def duration_input(ms: int) -> str:
    """Return a duration for a form field, which accepts only the English units."""
    with override(None):
        return format_exact_duration(ms)


def age(at: datetime | None) -> str:
    """Return roughly how long ago or ahead the time is, with the time as a tooltip; "" if None."""
    if at is None:
        return ""
    ms = timing.now_ms() - epoch_ms(at)
    if ms >= 0:
        return _time_element(at, gettext("%(time)s ago") % {"time": rough(ms)})
    unit = next((unit for unit in (DAY, HOUR, MINUTE) if unit <= -ms), SECOND)
    return _time_element(at, gettext("in %(time)s") % {"time": rough(unit // 2 - ms)})


def clock_time(at: datetime | None) -> str:
    """Return the time of day, after the date if that is not today; "" if None."""
    is_today = at and localtime(at).date() == localtime(moment(timing.now_ms())).date()
    layout = "%H:%M:%S" if is_today else "%Y-%m-%d %H:%M:%S"
    return _time_element(at, localtime(at).strftime(layout)) if at else ""


def _time_element(at: datetime, text: str) -> SafeString:
    title = f"{localtime(at):%Y-%m-%d %H:%M:%S %Z}"
    return format_html('<time datetime="{}" title="{}">{}</time>', at.isoformat(), title, text)


QUOTED = r"“[^”]*”|(?<!\w)'[^']*'"


def with_code(text: str, values: Iterable[object] = ()) -> SafeString:
    """Return one of the package's own texts as HTML, with a `command` as code.

    Backticks stay in the user's text: in quotation marks, and in the `values` that were filled in.
    """
    own = [displayable(value) for value in values if isinstance(value, str) and "`" in value]
    pattern = "|".join([*map(re.escape, sorted(own, key=len, reverse=True)), QUOTED, "`([^`]+)`"])
    text, parts, end = displayable(text), [], 0
    for match in re.finditer(pattern, text):
        if match[1]:
            parts.append((text[end : match.start()], match[1]))
            end = match.end()
    return format_html("{}{}", format_html_join("", "{}<code>{}</code>", parts), text[end:])


SEQUENCE_NUMBER = re.compile(r"(?<![&\w])#(\d+)\b")


def with_links(text: str, ids: Collection[int], url: Callable[[int], str]) -> SafeString:
    """Return the text with a link to the page of each message of `ids` that it names as #17."""

    def link(match: re.Match[str]) -> str:
        number = int(match[1])
        return linked(match[0], url(number) if number in ids else "")

    html = conditional_escape(text)
    return mark_safe(SEQUENCE_NUMBER.sub(link, html))  # noqa: S308 - escaped


def readable_body(body: bytes, content_type: str | None) -> str:
    """Return indented JSON, text or a hex dump, which is truncated if it is long.

    A body that does not match its content type is shown as text or as bytes.
    """
    try:
        return _readable(message.decode(body, content_type))
    except ValueError, RecursionError:
        return _readable(_text_or_bytes(body))


def readable_json(value: object) -> str:
    """Return the value as JSON, indented unless it is nested too deeply."""
    try:
        return json.dumps(value, ensure_ascii=False, indent=2)
    except RecursionError:
        return json.dumps(value, ensure_ascii=False)


def _readable(data: object) -> str:
    match data:
        case bytes():
            return _hex_dump(data)
        case str():
            return data
        case _:
            return readable_json(data)


def _text_or_bytes(body: bytes) -> str | bytes:
    try:
        return body.decode()
    except UnicodeDecodeError:
        return body


def truncated(text: str) -> str:
    if len(text) <= MAX_CHARACTERS:
        return text
    return f"{text[:MAX_CHARACTERS]}\n… {MAX_CHARACTERS:,} of {len(text):,} characters"


def _hex_dump(body: bytes) -> str:
    text = textwrap.fill(body[:MAX_HEX_BYTES].hex(" "), width=48)
    if len(body) <= MAX_HEX_BYTES:
        return text
    return f"{text}\n… {MAX_HEX_BYTES:,} of {len(body):,} bytes"
