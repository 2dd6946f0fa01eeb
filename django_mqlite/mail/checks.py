"""The system checks for mail settings that can never work."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from email.utils import getaddresses
from typing import Any

from django.conf import settings
from django.core.checks import CheckMessage, Error, Warning, register
from django.core.exceptions import ImproperlyConfigured
from django.core.mail.backends import smtp

from ..checks import settings_are_valid
from ..extensions.mail import mailers, uses_mail
from ..utils.foreign_code import safe_repr
from .mailers import (
    LABEL,
    PRIORITY,
    QUEUE,
    checked_label,
    checked_priority,
    checked_queue,
    configured_options,
    is_queueing,
    real_backend,
    real_backend_class,
)

DEVELOPMENT_BACKENDS = [
    f"django.core.mail.backends.{name}.EmailBackend"
    for name in ("console", "dummy", "filebased", "locmem")
]


@register("mqlite")
def check_mailers(**_: Any) -> list[CheckMessage]:
    """Check what needs no credentials, because a web process may lack those of the workers."""
    messages: list[CheckMessage] = []
    for alias in _queueing_mailers():
        try:
            messages += _check_mailer(alias)
        except (ImproperlyConfigured, TypeError, ValueError) as error:
            messages.append(Error(str(error), hint=f"Correct {_setting(alias)}.", id="mqlite.E025"))
    return messages


@register("mqlite", deploy=True)
def check_real_backends(**_: Any) -> list[CheckMessage]:
    """Create each real backend, which fails for a missing API key, for example."""
    warnings: list[CheckMessage] = []
    for alias in () if check_mailers() else _queueing_mailers():
        try:
            real_backend(alias)
        except Exception as error:  # noqa: BLE001 - foreign code
            text = f"The real mail backend cannot be created: {type(error).__name__}: {error}"
            hint = f"Correct {_setting(alias)}, unless only the workers have the credentials."
            warnings.append(Warning(text, hint=hint, id="mqlite.W045"))
    return warnings


@register("mqlite", "mail", deploy=True)
def check_default_mailer(**_: Any) -> list[CheckMessage]:
    """Apply Django's check to the real backend. The id is Django's, so one entry silences both."""
    if "default" not in _queueing_mailers() or check_mailers():
        return []
    if (path := configured_options("default")["backend"]) not in DEVELOPMENT_BACKENDS:
        return []
    text = f"The 'default' entry of MAILERS passes its mail to {path}, which does not send it."
    hint = "Name a production backend in its option 'backend', or in MQLITE['MAIL_BACKEND']."
    return [Error(text, hint=hint, id="mail.E001")]


def _queueing_mailers() -> Iterator[str | None]:
    if not settings_are_valid():
        return
    if not mailers() and uses_mail():
        yield None
    for alias, entry in mailers().items():
        with suppress(ImportError, TypeError):  # not our backend
            if is_queueing(entry):
                yield alias


def _setting(alias: str | None) -> str:
    if alias is None:
        return "MQLITE['MAIL_BACKEND'], MQLITE['MAIL_OPTIONS'] or the EMAIL_ settings"
    return f"MAILERS[{alias!r}]['OPTIONS']"


def _check_mailer(alias: str | None) -> Iterator[CheckMessage]:
    """Yield warnings, and raise errors."""
    options = configured_options(alias)
    checks = {QUEUE: checked_queue, PRIORITY: checked_priority, LABEL: checked_label}
    for name, check in checks.items():
        if options.get(name) is not None:
            check(options[name])
    kind = real_backend_class(options["backend"])
    if not callable(getattr(kind, "send_messages", None)):
        raise ImproperlyConfigured(f"{options['backend']!r} is not an email backend.")
    if options["backend"].startswith("anymail."):
        _check_anymail_options(alias)
    if kind.__module__.startswith("post_office.") and _post_office_delivers_through(alias):
        text = "django-post-office passes each mail back to the queue, so none is ever sent."
        option = "DEFAULT_MAILER" if mailers() else "BACKENDS"
        hint = f"Set POST_OFFICE[{option!r}], so that it uses a backend that sends mail."
        yield Warning(text, hint=hint, id="mqlite.W045")
    # Other constructors may need credentials or the database, or create a directory.
    package, _, module = kind.__init__.__module__.rpartition(".")
    if package == "django.core.mail.backends" and module != "filebased":
        is_from_environment = "host" in options and not options["host"]
        backend = real_backend(alias, {"host": "localhost"} if is_from_environment else None)
        for text in _smtp_mistakes(vars(backend)) if kind is smtp.EmailBackend else ():
            yield Warning(text, hint=f"Correct {_setting(alias)}.", id="mqlite.W045")


def _check_anymail_options(alias: str | None) -> None:
    try:
        real_backend(alias)
    except ImproperlyConfigured as error:
        if "Unknown options" in str(error):  # rather than a missing key
            raise


def _post_office_delivers_through(alias: str | None) -> bool:
    options = getattr(settings, "POST_OFFICE", {})
    if mailers():
        return alias == (options.get("DEFAULT_MAILER") or "default")
    is_chosen = options.get("BACKENDS") or options.get("EMAIL_BACKEND")
    return not is_chosen and is_queueing({"BACKEND": settings.EMAIL_BACKEND})


def _smtp_mistakes(options: Mapping[str, Any]) -> Iterator[str]:
    host, port, timeout = str(options["host"]), str(options["port"]).strip(), options["timeout"]
    if re.search(r"[/@\s]|^[^:]+:\d+$", host):  # not shown, because a URL may have a password
        yield "The SMTP host must be a name or an address, such as 'smtp.example.com'."
    if options["port"] and not (port.isdecimal() and int(port) < 65_536):
        yield f"The SMTP port must be a number up to 65535, not {safe_repr(options['port'])}."
    if timeout is not None and not (isinstance(timeout, int | float) and timeout > 0):
        yield f"The SMTP timeout must be a positive number, not {safe_repr(timeout)}."
    if options["ssl_keyfile"] and not options["ssl_certfile"]:
        yield "The SMTP option ssl_keyfile requires ssl_certfile."
    if (port == "465" and options["use_tls"]) or (port == "587" and options["use_ssl"]):
        yield "SMTP servers expect use_ssl on port 465, and use_tls on port 587."
    if {options["use_tls"], options["use_ssl"]} & {"False", "false", "0"}:
        yield "The SMTP options use_tls and use_ssl must be True or False, not a string."
    if len(getaddresses([str(settings.DEFAULT_FROM_EMAIL)])) > 1:
        yield "DEFAULT_FROM_EMAIL must be one address: put a name with a comma in double quotes."
