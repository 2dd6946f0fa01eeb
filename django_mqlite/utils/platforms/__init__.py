"""The differences between operating systems. No other module checks which system it runs on.

`posix.py` and `windows.py` define the same names, and `posix.py` documents them. `linux.py` and
`macos.py` have the parts in which those two systems differ.
"""

import sys

if sys.platform == "win32":
    from . import windows as system
else:
    from . import posix as system

__all__ = ["system"]
