"""The system checks find mail settings that can never work."""

import pytest
from django.core import checks

from django_mqlite.extensions.mail import MAIL_BACKEND
from django_mqlite.mail import EmailBackend

from .conftest import SMTP_BACKEND

MAILGUN = "anymail.backends.mailgun.EmailBackend"


def ids(**options):
    found = checks.run_checks(tags=["mqlite"], databases=[], **options)
    return [check.id for check in found if check.id in ("mqlite.E025", "mqlite.W045")]


@pytest.mark.parametrize(
    "path",
    [
        MAIL_BACKEND,
        "django_mqlite.mail.backend.EmailBackend",
        "no.No",
        "django.core.mail.send_mail",
    ],
)
def test_unusable_real_backend_fails_the_check(use_backend, path):
    assert ids() == []

    use_backend(path)

    assert ids() == ["mqlite.E025"]


def test_smtp_mailer_without_a_host_fails_the_check(use_backend):
    use_backend(SMTP_BACKEND)

    assert ids() == ["mqlite.E025"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"port": "587", "use_tls": True, "timeout": 2.5, "mqlite_priority": -5}, []),
        ({"host": "::1", "mqlite_queue": "mqlite-mail-news"}, []),
        ({"use_tls": True, "use_ssl": True}, ["mqlite.E025"]),
        ({"host": None}, []),
        ({"host": "smtp://shop:hunter2@smtp.example.com"}, ["mqlite.W045"]),
        ({"host": "smtp.example.com:587"}, ["mqlite.W045"]),
        ({"use_tls": "False"}, ["mqlite.W045"]),
        ({"port": 70_000}, ["mqlite.W045"]),
        ({"timeout": "30"}, ["mqlite.W045"]),
        ({"ssl_keyfile": "key.pem"}, ["mqlite.W045"]),
        ({"mqlite_queue": "default"}, ["mqlite.E025"]),
        ({"mqlite_priority": "high"}, ["mqlite.E025"]),
        ({"port": 465, "use_tls": True}, ["mqlite.W045"]),
        ({"port": 587, "use_ssl": True}, ["mqlite.W045"]),
    ],
)
def test_smtp_options_are_checked(use_backend, options, expected):
    use_backend(SMTP_BACKEND, **{"host": "smtp.example.com", **options})

    assert ids() == expected
    assert "hunter2" not in str(checks.run_checks(tags=["mqlite"], databases=[]))


def test_sender_with_an_unquoted_comma_is_reported(queued, settings):
    settings.DEFAULT_FROM_EMAIL = '"Shop, Inc" <shop@example.com>'
    assert ids() == []

    settings.DEFAULT_FROM_EMAIL = "Shop, Inc <shop@example.com>"
    assert ids() == ["mqlite.W045"]


def test_missing_api_key_is_reported_only_for_a_deployment(use_backend):
    use_backend(MAILGUN)
    assert (ids(), ids(include_deployment_checks=True)) == ([], ["mqlite.W045"])

    use_backend(MAILGUN, api_key="key")
    assert ids(include_deployment_checks=True) == []


class Subclass(EmailBackend):
    pass


@pytest.mark.parametrize("path", [MAIL_BACKEND, f"{__name__}.Subclass"])
@pytest.mark.parametrize("real", [SMTP_BACKEND, "django.core.mail.backends.console.EmailBackend"])
def test_unknown_option_fails_the_check(queued, settings, path, real):
    options = {"backend": real, "host": "smtp.example.com", "user": "shop"}
    settings.MAILERS = {"default": {"BACKEND": path, "OPTIONS": options}}

    assert ids() == ["mqlite.E025"]


def test_smtp_option_of_anymail_fails_the_check(use_backend):
    use_backend(MAILGUN, api_key="key", host="smtp.example.com")

    assert ids() == ["mqlite.E025"]


@pytest.mark.parametrize("name", ["console", "dummy", "filebased", "locmem", "smtp"])
@pytest.mark.parametrize("alias", ["default", "preview"])
def test_deployment_check_of_django_sees_the_real_backend(settings, name, alias):
    path = f"django.core.mail.backends.{name}.EmailBackend"
    options = {"backend": path} | ({"host": "localhost"} if name == "smtp" else {})
    expected = ["mail.E001"] if alias == "default" and name != "smtp" else []

    for entry in ({"BACKEND": path}, {"BACKEND": MAIL_BACKEND, "OPTIONS": options}):
        settings.MAILERS = {"default": {}, alias: entry}
        found = checks.run_checks(tags=["mail"], include_deployment_checks=True)

        assert [check.id for check in found] == expected
        assert checks.run_checks(tags=["mail"]) == []
