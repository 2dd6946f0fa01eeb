"""The previous release takes over waiting work in every new stored form, and the reverse.

Its code comes from the git history. `project/new_forms.py` lists the forms.
"""

import json
import re

import pytest

from tests.releases.releases import PREVIOUS, check_out, environment_for, restored
from tests.support.source import ROOT

pytestmark = [pytest.mark.rule("11.4"), pytest.mark.usefixtures("subprocesses", "routed")]

FEATURES = ("MQLITE_TEST_NEW_FORMS", "MQLITE_TEST_CELERY")
MIGRATE = "call_command('migrate', verbosity=0)"
EXPECT = "print('expected', json.dumps([values for form in FORMS for values in form.records]))"


@pytest.fixture
def previous(tmp_path):
    return check_out(PREVIOUS, tmp_path)


@pytest.fixture
def run(tmp_path):
    """A function that runs statements of new_forms.py with a release, and returns the output."""
    with restored(PREVIOUS, tmp_path) as database:

        def run(code, *statements):
            program = "\n".join(["from tests.releases.project.new_forms import *", *statements])
            environment = environment_for(code) | dict.fromkeys(FEATURES, "1")
            process = database.run("shell", "-c", program, cwd=code, **environment)
            assert process.ended_well()
            return process.output

        yield run


def assert_each_ran_once(output):
    (expected,) = re.findall("^expected (.*)", output, re.MULTILINE)
    records = map(json.loads, re.findall("^ran (.*)", output, re.MULTILINE))
    assert sorted(records, key=repr) == sorted(json.loads(expected), key=repr)


def test_going_back_repeats_and_loses_nothing(run, previous):
    output = run(ROOT, MIGRATE, "leave_waiting()", f"migrate_to({str(previous)!r})")

    output += run(previous, "assert_postponed()", "repeat_and_finish()", EXPECT)

    assert_each_ran_once(output)


def test_upgrade_repeats_and_loses_nothing(run, previous):
    output = run(previous, MIGRATE, "[form.enqueue() for form in FORMS]", "drain(STARTED)")

    output += run(ROOT, MIGRATE, "repeat_and_finish()", EXPECT)

    assert_each_ran_once(output)


TENANT_FORMS = "from tests.releases.project.tenant_forms import *"
UNIQUE_NAMES = "create_missing_schedules('{}-report')"


def runs_of(tenant, output):
    records = map(json.loads, re.findall("^ran (.*)", output, re.MULTILINE))
    return [text for name, text in records if name == tenant]


@pytest.mark.rule("31.4")
def test_upgrade_keeps_the_order_and_the_schedules_of_tenants(run, previous):
    run(previous, TENANT_FORMS, MIGRATE, "enqueue('old')", UNIQUE_NAMES)

    output = run(
        *(ROOT, TENANT_FORMS, MIGRATE, "enqueue('new')", UNIQUE_NAMES),
        *("assert_one_call_of_the_group_is_ready()", "finish()"),
    )

    for tenant in ("acme", "globex"):
        assert runs_of(tenant, output) == ["old", "old bill", "new", "new bill", "{}-report"]


@pytest.mark.rule("31.4")
def test_going_back_runs_the_calls_and_the_schedules_of_tenants_once(run, previous):
    shared_name = "create_missing_schedules('report')"
    run(ROOT, TENANT_FORMS, MIGRATE, "enqueue('new')", UNIQUE_NAMES, shared_name)

    output = run(previous, TENANT_FORMS, UNIQUE_NAMES, shared_name, "finish()")

    for tenant in ("acme", "globex"):
        assert sorted(runs_of(tenant, output)) == ["new", "new bill", "report", "{}-report"]
