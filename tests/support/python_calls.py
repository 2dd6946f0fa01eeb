"""A counter of the package's Python calls, which measures cost without a clock."""

import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

# Python 3.12 inlines these, so they would make a count depend on the version.
COMPREHENSIONS = {"<listcomp>", "<dictcomp>", "<setcomp>"}


@contextmanager
def count_calls() -> Iterator[Counter[str]]:
    """Count this thread's calls of the package's functions, by module and qualified name.

    Each resumption of a generator counts as a call. Methods that Python generates, such as a
    dataclass's `__init__()`, do not count.
    """
    calls: Counter[str] = Counter()

    def count(frame: FrameType, event: str, argument: object) -> None:
        code, module = frame.f_code, frame.f_globals.get("__name__", "")
        if (
            event == "call"
            and module.partition(".")[0] == "django_mqlite"
            and code.co_filename.endswith(".py")
            and code.co_name not in COMPREHENSIONS
        ):
            calls[f"{module}.{code.co_qualname}"] += 1

    previous = sys.getprofile()
    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(previous)
