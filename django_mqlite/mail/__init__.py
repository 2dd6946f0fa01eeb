"""An email backend that stores each mail in the caller's transaction, for a worker to send."""

from .backend import EmailBackend

__all__ = ["EmailBackend"]
