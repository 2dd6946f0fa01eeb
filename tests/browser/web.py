"""The server of the example project, adjusted so that tests neither wait nor depend on speed."""

from itertools import count
from types import SimpleNamespace

from django.contrib.auth.hashers import PBKDF2PasswordHasher

from example_project import web

application = web.application


def with_cached_static_files(environ, start_response):
    def start(status, headers):
        if environ["PATH_INFO"].startswith("/static/"):
            headers.append(("Cache-Control", "max-age=3600"))
        return start_response(status, headers)

    return application(environ, start)


def main() -> None:
    from django_mqlite.admin.messages import bulk_actions  # noqa: PLC0415 - needs the apps

    # The time of a bulk action is up at the second check, so each request handles one batch.
    seconds = count(step=0.75 * bulk_actions.MAX_SECONDS)
    bulk_actions.time = SimpleNamespace(monotonic=seconds.__next__)
    PBKDF2PasswordHasher.iterations = 1
    web.application = with_cached_static_files
    web.main()


if __name__ == "__main__":
    main()
