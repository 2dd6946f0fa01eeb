"""Marks for the tests of features that Windows lacks."""

import sys

import pytest

IS_WINDOWS = sys.platform == "win32"

posix_only = pytest.mark.skipif(IS_WINDOWS, reason="NOT TESTED: the test needs a POSIX system")
has_notifier = pytest.mark.skipif(
    IS_WINDOWS, reason="Windows has neither inotify nor kqueue; the fast poll is all there is"
)
