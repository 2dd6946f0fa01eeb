"""Loops that resume: `context.iterate()`.

`loop.py` hands out the items, which `rows.py` and `items.py` read. `attempt.py` decides between two
items whether to save and whether to stop, and `positions.py` has the stored format.
"""

from .loop import Loop

__all__ = ["Loop"]
