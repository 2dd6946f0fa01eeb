"""A tenant reopens only its own runs."""

import pytest
from django.core.management.base import CommandError

from django_mqlite.models import DeadLetter
from django_mqlite.testing import drain
from tests.integration.mqlite_command.calls import mqlite
from tests.workflows.shown import divide

pytestmark = pytest.mark.rule("31.1")


@pytest.mark.parametrize(
    "reopen",
    [lambda: DeadLetter.objects.all().reopen(), lambda: mqlite("reopen", "default", "--yes")],
    ids=["Python", "command"],
)
def test_tenant_reopens_only_its_own_runs(in_schema, reopen):
    for schema in ("globex", "acme"):
        with in_schema(schema):
            divide.enqueue()
    drain()
    of_globex = DeadLetter.objects.get(properties__schema="globex")

    with in_schema("acme"):
        reopen()
        with pytest.raises(CommandError, match="has no #"):
            mqlite("reopen", "--id", of_globex.pk, "--yes")

    assert list(DeadLetter.objects.all()) == [of_globex]
