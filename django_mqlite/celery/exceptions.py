"""The error of the Celery app."""

from ..exceptions import MqliteError


class NotSupported(MqliteError):
    """A Celery feature that django-mqlite lacks was used. The message names the alternative."""
