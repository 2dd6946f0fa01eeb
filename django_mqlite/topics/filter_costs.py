"""Limit the cost of a running filter: its processor time and its regular expressions.

The CEL library cannot be interrupted, and compiles a regular expression at each call. So each step
of a loop asks a Budget whether to go on, and matches() is replaced.
"""

import re
from collections.abc import Callable
from functools import lru_cache
from time import thread_time

MAX_SECONDS = 1.0
"""The processor time of one filter for one message."""

MAX_PATTERN = 16_384
MAX_STEPS = 100_000_000
"""The length of a text times the size of a pattern, because a search cannot be interrupted."""

LARGEST_PATTERN = 300_000
"""About the size at which the engine refuses a pattern."""

MAX_FOLDED_SETS = 100
"""The sets of a pattern that ignores case, because each may take milliseconds to compile."""

BRANCH_SIZE = 2
"""The cost of a group, `*`, `+` or `?`, compared with that of a character."""

UNICODE_CLASS_SIZE = 500
"""The memory of a class such as `\\w`, compared with that of a character."""

LARGE_PATTERN = 5_000
MAX_LARGE_PATTERNS = 16
"""The engine keeps 512 compiled patterns whatever their size, and a large one takes megabytes."""

PATTERN_PART = re.compile(
    r"""
    \\[pPxuU]\{[^}]*\}? | \\.
    | \[\^?\]?(?:\[:\^?\w+:\] | \\. | [^\]\\])*\]?
    | \{\s*(?P<least>[0-9]+)\s*(?:,\s*(?P<most>[0-9]*)\s*)?\}
    | .
    """,
    re.VERBOSE | re.DOTALL,
)
UNICODE_CLASS = re.compile(r"\\[wWdDpP]")
IGNORES_CASE = re.compile(r"\(\?[a-zA-Z]*i")
SET = re.compile(r"\[|\\[pP]")
ESCAPE = re.compile(r"\\.", re.DOTALL)
UNUSUAL_SYNTAX = re.compile(r"\(\?[a-zA-Z]*x|\[[^\]\[]*\[(?!:[a-z]+:\])")
"""The flag for comments, or a set inside a set, which PATTERN_PART would misread."""

type Search = Callable[[str], bool]

_large_patterns: set[str] = set()


class FilterTooCostly(ValueError):
    """A filter was stopped, so nobody knows whether it matches."""


class Budget:
    """The processor time of one evaluation, from the first question."""

    def __init__(self) -> None:
        self._ends_at: float | None = None
        self._excess = ""

    def is_spent(self) -> bool:
        """Return whether the evaluation has to stop."""
        if self._ends_at is None:
            self._ends_at = thread_time() + MAX_SECONDS
        elif not self._excess and thread_time() > self._ends_at:
            self._excess = f"A filter may take at most {MAX_SECONDS:g} s for a message."
        return bool(self._excess)

    def spend(self) -> None:
        """Raise FilterTooCostly if the evaluation has to stop."""
        self.is_spent()
        self.raise_excess()

    def raise_excess(self) -> None:
        """Raise FilterTooCostly if the evaluation was stopped; CEL may have ignored the error."""
        if self._excess:
            raise FilterTooCostly(self._excess)

    def check_search(self, text: str, pattern: str) -> None:
        """Raise FilterTooCostly if the search could take too long."""
        if len(pattern) > MAX_PATTERN or (
            IGNORES_CASE.search(pattern) and len(SET.findall(pattern)) > MAX_FOLDED_SETS
        ):
            self._excess = "A regular expression of a filter is too large."
        elif len(text) * pattern_size(pattern) > MAX_STEPS:
            self._excess = (
                f"A regular expression of a filter is too large for a text of {len(text):,} "
                "characters."
            )
        self.spend()


@lru_cache(maxsize=512)
def pattern_size(pattern: str, unicode_class: int = 1) -> int:
    """Return about the number of the pattern's parts, with repetitions written out."""
    if "{" in pattern and UNUSUAL_SYNTAX.search(ESCAPE.sub("_", pattern)):
        return LARGEST_PATTERN
    groups, last = [0], 0
    for part in PATTERN_PART.finditer(pattern):
        if part[0] == "(":
            groups.append(BRANCH_SIZE)
        elif part[0] == ")" and len(groups) > 1:
            last = groups.pop()
            groups[-1] += last
        elif part["least"]:
            count = min(float(part["most"] or part["least"]), LARGEST_PATTERN)
            repeated = min(last * max(1, int(count)), LARGEST_PATTERN)
            groups[-1] += repeated - last
            last = repeated
        elif part[0] in "*+?":
            last += BRANCH_SIZE
            groups[-1] += BRANCH_SIZE
        else:
            last = unicode_class if UNICODE_CLASS.search(part[0]) else 1
            groups[-1] += last
    return min(sum(groups), LARGEST_PATTERN)


@lru_cache(maxsize=256)
def compiled_search(pattern: str) -> Search | None:
    """Return the compiled pattern; None if the CEL library has to compile it for each search.

    pydantic-core has the same engine as that library, Rust's regex, so a pattern means the same.
    """
    try:
        from pydantic_core import SchemaError, SchemaValidator  # noqa: PLC0415 - an extra
    except ImportError:
        return None
    is_large = pattern_size(pattern, UNICODE_CLASS_SIZE) > LARGE_PATTERN
    if is_large and pattern not in _large_patterns and len(_large_patterns) >= MAX_LARGE_PATTERNS:
        return None
    try:
        search = SchemaValidator({"type": "str", "pattern": pattern}).isinstance_python
    except SchemaError:
        return None
    if is_large:
        _large_patterns.add(pattern)
    return search
