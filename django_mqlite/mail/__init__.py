"""An email backend that stores each mail in the caller's transaction, for a worker to send.

`backend.py` runs in the caller, and `sending.py` in the worker; `stored.py` has the format.
"""

from .backend import EmailBackend

__all__ = ["EmailBackend"]
