"""A module with a schedule, which needs a package that may be missing."""

from django_mqlite import periodic, task
from tests.integration.monitoring.shop.tasks import is_planted

if is_planted("missing package"):
    import missing_package  # noqa: F401


@periodic(name="report", every=1)
@task
def report(): ...
