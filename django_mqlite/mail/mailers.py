"""Read the settings of a mailer: its real backend, and its mail's queue, priority and label."""

from collections.abc import Mapping
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.mail.backends.base import BaseEmailBackend
from django.utils.module_loading import import_string

from ..conf import get_settings
from ..extensions.mail import mailers
from ..message.mail import MAIL_QUEUE, is_mail_queue
from ..utils.foreign_code import safe_repr
from ..utils.validation import MAX_INTEGER, checked_integer, checked_name, checked_text

SMTP_BACKEND = "django.core.mail.backends.smtp.EmailBackend"

QUEUE, PRIORITY, LABEL = ROUTING = ("mqlite_queue", "mqlite_priority", "mqlite_label")
"""The options of a mailer, and the attributes of a mail, that the real backend does not receive."""


class QueueingBackend(BaseEmailBackend):
    """The base class of the package's backend, which distinguishes it from a real one."""


def is_queueing(entry: Mapping[str, Any]) -> bool:
    """Return whether an entry of MAILERS uses the queue. Raises ImportError."""
    return issubclass(import_string(entry.get("BACKEND", SMTP_BACKEND)), QueueingBackend)


def configured_options(alias: str | None) -> dict[str, Any]:
    """Return the options of a mailer, with the path of its real backend as `backend`."""
    own = get_settings()
    options = {"backend": own.mail_backend or SMTP_BACKEND, **own.mail_options}
    if not mailers():
        return options
    if (entry := mailers().get(alias or "default")) is None:
        raise ImproperlyConfigured(f"MAILERS has no entry {alias or 'default'!r}.")
    if not is_queueing(entry):  # it has changed since the mail was queued
        options = {"backend": entry.get("BACKEND", SMTP_BACKEND)}
    return {**options, **entry.get("OPTIONS", {})}


def real_backend(alias: str | None, overrides: Mapping[str, Any] | None = None) -> BaseEmailBackend:
    """Create the backend that sends the mail of this entry of MAILERS, or of EMAIL_BACKEND."""
    options = configured_options(alias)
    options.pop("fail_silently", None)  # a worker needs the error to retry the mail
    options |= overrides or {}
    kind = real_backend_class(options.pop("backend"))
    for name in ROUTING:
        options.pop(name, None)
    return kind(alias=alias or "default", **options) if mailers() else kind(**options)


def real_backend_class(path: str) -> type[BaseEmailBackend]:
    """Import a real backend. Raises ImproperlyConfigured."""
    try:
        kind: type[BaseEmailBackend] = import_string(path)
    except Exception as error:  # an import can raise anything
        raise ImproperlyConfigured(
            f"The real mail backend {path!r} cannot be imported: {error}"
        ) from error
    if QueueingBackend in getattr(kind, "__mro__", ()):
        raise ImproperlyConfigured(
            f"The real mail backend {path!r} would queue each mail again instead of sending it."
        )
    return kind


def mail_queues() -> list[str]:
    """Return the mail queues that the settings name, with the default one first."""
    own = get_settings()
    options = [own.mail_options, *(entry.get("OPTIONS", {}) for entry in mailers().values())]
    names: tuple[Any, ...] = (MAIL_QUEUE, *own.queues, *(mailer.get(QUEUE) for mailer in options))
    return sorted({name for name in names if is_mail_queue(name)})


def checked_queue(name: object) -> str:
    """Return the name of a mail queue that workers serve. Raises ValueError."""
    if name not in (known := mail_queues()):
        raise ValueError(
            f"{QUEUE} must be one of {', '.join(known)}, not {safe_repr(name)}. To add a mail "
            f"queue, declare a name that starts with '{MAIL_QUEUE}-' in MQLITE['QUEUES']."
        )
    return checked_name(name)


def checked_priority(priority: object) -> int:
    """Return the priority. Raises TypeError and ValueError."""
    return checked_integer(priority, PRIORITY, minimum=-MAX_INTEGER)


def checked_label(label: object) -> str:
    """Return the label without the spaces around it. Raises TypeError and ValueError."""
    return checked_text(label, LABEL, min_length=0).strip()
