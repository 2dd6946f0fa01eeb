"""An email backend that stores each mail in the caller's transaction, for a worker to send.

`backend.py` runs in the caller, and `sending.py` in the worker; `stored.py` has the format.
A retry skips the mails of earlier attempts by `digests.py` and `queue/sending/mail_records.py`.
"""

from .backend import EmailBackend

__all__ = ["EmailBackend"]
