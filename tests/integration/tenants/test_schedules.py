"""The name of a schedule that is created at run time belongs to its tenant."""

import re
from itertools import count

import pytest
from django.core.management.base import CommandError

from django_mqlite import ScheduleExists, ScheduleNotFound
from django_mqlite.models import Message, Schedule
from django_mqlite.monitoring.health import find_problems
from django_mqlite.recurrence import schedule_of
from tests.integration.mqlite_command.calls import mqlite
from tests.support.middleware import middleware
from tests.support.schedulable import dispatch, overwrite, runtime_keys

from .calls import remind, send

pytestmark = pytest.mark.rule("31.3")

schedules = Schedule.objects


def create(text, name="report-7", task=remind):
    return schedules.create_schedule(name, every=60, task=task, args=[7, text])


def tick(clock):
    """Return the texts of the ticks of the next minute."""
    Message.objects.all().delete()
    clock.advance(60)
    dispatch()
    return sorted(message.data["args"][1] for message in Message.objects.all())


@pytest.fixture(params=["plain", "suffixed"])
def of_acme(request, as_tenant):
    """A schedule of acme, whose name was free or taken."""
    if request.param == "suffixed":
        create("public")
    with as_tenant("acme"):
        status = create("acme")
    if request.param == "suffixed":
        schedules.delete_schedule("report-7")
    return status


def test_each_tenant_creates_changes_and_deletes_its_own(as_tenant, of_acme, clock):
    with as_tenant("globex"):
        assert create("globex").name == of_acme.name == "report-7"
        assert schedules.change_schedule("report-7", args=[7, "changed"]).name == "report-7"
    assert tick(clock) == ["acme", "changed"]

    with as_tenant("globex"):
        assert schedules.delete_schedule("report-7")
        assert not schedules.delete_schedule("report-7")
    assert tick(clock) == ["acme"]


def test_tenant_finds_its_schedule_by_the_plain_name(as_tenant, of_acme, clock):
    with as_tenant("acme"):
        with pytest.raises(ScheduleExists, match="'report-7'"):
            create("again")
        assert schedules.status("report-7").explanation.facts["schedule"] == "report-7"
        assert schedules.run_now("report-7").data["args"] == [7, "acme"]
        assert schedules.pause("report-7")
        assert [(s.name, s.paused) for s in schedules.statuses()] == [("report-7", True)]
        assert schedules.resume("report-7")
        assert schedules.delete_schedule("report-7")
    assert tick(clock) == []


@pytest.mark.parametrize("operation", ["status", "pause", "resume", "rewind", "run_now"])
def test_schedule_of_another_tenant_is_not_found_or_suggested(as_tenant, of_acme, operation):
    with as_tenant("globex"):
        assert schedules.statuses() == []
        with pytest.raises(ScheduleNotFound):
            getattr(schedules, operation)("report-7")
        with pytest.raises(ScheduleNotFound) as raised:
            getattr(schedules, operation)("report-77")

    assert "'report-7'" not in str(raised.value)


def test_schedule_of_a_tenant_gives_way_to_one_without_a_tenant(as_tenant, of_acme, clock):
    create("public")
    with pytest.raises(ScheduleExists):
        create("again")
    assert tick(clock) == ["acme", "public"]

    with as_tenant("globex"):
        assert not schedules.delete_schedule("report-7")
    assert schedules.delete_schedule("report-7")
    assert not schedules.delete_schedule("report-7")
    assert tick(clock) == ["acme"]
    with as_tenant("acme"):
        assert schedules.delete_schedule("report-7")
    assert runtime_keys() == []


def test_paused_schedule_stays_paused_when_it_gives_way(as_tenant, clock):
    with as_tenant("acme"):
        create("acme")
        schedules.pause("report-7")

    create("public")

    assert tick(clock) == ["public"]
    assert "runtime-paused:report-7" not in runtime_keys()


def test_code_without_a_tenant_finds_the_only_schedule_by_its_listed_name(of_acme, as_tenant):
    (listed,) = schedules.statuses()
    with as_tenant("globex"):
        create("globex", "report-7.1")

    assert set(schedules.status(listed.name).properties.values()) == {"acme"}
    assert schedules.delete_schedule(listed.name)


@pytest.mark.parametrize("index", [0, 1])
def test_code_without_a_tenant_chooses_among_several_by_the_suffix(as_tenant, clock, index):
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            create(tenant)
    first, second = schedules.statuses()
    assert (first.name, [*first.properties.values()]) == ("report-7", ["acme"])  # as in 0.9.0

    with pytest.raises(ValueError, match="Several tenants") as raised:
        schedules.delete_schedule("report-7")
    with pytest.raises(ScheduleExists):
        create("public", second.name)
    name, tenant = re.findall(r"(report-7\.\w+) of \{'\w+': '(\w+)'", str(raised.value))[index]

    assert schedules.delete_schedule(name)
    assert tick(clock) == [*{"acme", "globex"} - {tenant}]


def test_why_says_that_several_tenants_have_the_name(as_tenant):
    for tenant in ("acme", "globex"):
        with as_tenant(tenant):
            create(tenant)

    with pytest.raises(CommandError, match="Several tenants"):
        mqlite("why", "report-7")


def test_name_stays_shared_if_the_middleware_has_a_tenant_only_for_real_calls(use_middleware):
    tenants = ["acme"]
    of_calls = lambda m: {"tenant": tenants[-1]} if m.subject else None  # noqa: E731
    use_middleware(middleware(on_enqueue=of_calls, separates_unique_keys=True))
    create("acme")
    tenants.append("globex")

    with pytest.raises(ScheduleExists):
        create("globex")


def test_tenant_cannot_take_the_stored_name_of_another(in_schema, clock):
    create("public")
    with in_schema("globex"):
        create("globex")
    name = schedules.statuses()[-1].name
    schedules.delete_schedule(name)

    with in_schema("acme"):
        create("acme", name)

    with in_schema("globex"):
        assert schedules.statuses() == []


def test_tenant_finds_a_schedule_whose_ticks_have_no_tenant(use_middleware):
    of_messages = lambda m: None if m.subject else {"tenant": "acme"}  # noqa: E731
    use_middleware(middleware(on_enqueue=of_messages, separates_unique_keys=True))

    create("acme")

    assert schedules.delete_schedule("report-7")


def test_stored_name_is_valid_for_an_operator_of_an_own_middleware(as_own_tenant):
    create("public")
    with as_own_tenant("ann"):
        create("ann")
    _, status = schedules.statuses()

    with as_own_tenant("operator"):
        assert schedules.pause(status.name)


def test_tenant_of_a_schema_reaches_no_other_schedule(in_schema, settings):
    declared = {"nightly": {"every": 60, "task": remind.module_path, "args": [1]}}
    settings.MQLITE = {**settings.MQLITE, "SCHEDULES": declared}
    dispatch()
    with in_schema("globex"):
        schedules.create_schedule("s", every=60, task=remind, args=[7, {"schema": "acme"}])
    overwrite("runtime-schedule:damaged", '{"schema": "acme"')
    names = [status.name for status in schedules.statuses()]

    with in_schema("acme"):
        for name in names:
            with pytest.raises(ScheduleNotFound):
                schedules.pause(name)
        assert create("acme", "nightly").name == "nightly"
    with pytest.raises(ValueError, match="declared"):
        schedules.delete_schedule("nightly")
    with in_schema("acme"):
        assert [status.name for status in schedules.statuses()] == ["nightly"]
        assert schedules.all().delete()[0] == 1

    assert [status.name for status in schedules.statuses()] == names


def test_declared_name_takes_precedence_in_a_tenant_of_an_own_middleware(as_own_tenant, settings):
    declared = {"nightly": {"every": 60, "task": remind.module_path, "args": [1]}}
    settings.MQLITE = {**settings.MQLITE, "SCHEDULES": declared}

    with as_own_tenant("ann"):
        with pytest.raises(ScheduleExists):
            create("ann", "nightly")
        assert schedules.pause("nightly")
        assert [status.name for status in schedules.statuses()] == ["nightly"]


def test_tenant_pages_and_searches_by_the_plain_names(as_tenant):
    create("public", "a")
    with as_tenant("acme"):
        for name in ("a-b", "a", "B"):
            create("acme", name)

        def names(**options):
            return [status.name for status in schedules.statuses(**options)]

        assert names() == ["B", "a", "a-b"]
        assert names(after="B", limit=1) == ["a"]
        assert names(search="b") == ["B", "a-b"]


def test_tenant_deletes_a_damaged_schedule_with_its_suffix(as_tenant):
    create("public")
    with as_tenant("acme"):
        create("acme")
    overwrite(schedules.latest("key").key, "{")

    with as_tenant("acme"):
        assert [status.explanation.code for status in schedules.statuses()] == ["failing"]
        assert schedules.delete_schedule("report-7")


def test_taken_name_without_room_for_the_suffix_is_refused(as_tenant):
    with as_tenant("globex"):
        create("globex", "n" * 111)
        create("globex", "n" * 112)

    with as_tenant("acme"):
        assert create("acme", "n" * 111).name == "n" * 111
        with pytest.raises(ValueError, match="at most 111 characters"):
            create("acme", "n" * 112)


@pytest.mark.parametrize(
    "options",
    [{"task": send, "args": [7]}, {"queue": "default", "group_id": "endpoint-7"}],
    ids=["task", "message"],
)
def test_tick_joins_the_group_of_its_tenant(as_tenant, as_in_0_9_0, clock, options, settings):
    requests = count()
    own = middleware(on_enqueue=lambda _: {"request": str(next(requests))})
    settings.MQLITE = {**settings.MQLITE, "MIDDLEWARE": [*settings.MQLITE["MIDDLEWARE"], own]}
    with as_tenant("acme"):
        send.enqueue(7)
    with as_tenant("globex"), as_in_0_9_0():
        send.enqueue(7)
    for tenant in ("acme", "globex", "initech"):
        with as_tenant(tenant):
            schedules.create_schedule("s", every=60, **options)

    clock.advance(60)
    dispatch()

    assert Message.objects.count() == 5
    assert Message.objects.filter(blocked=True).count() == 2
    assert len(Message.objects.claim("default", limit=9)) == 3


def test_health_reports_the_schedule_of_another_tenant(in_schema, clock):
    with in_schema("globex"):
        create("globex")
    clock.advance(7200)

    with in_schema("acme"):
        inside = find_problems("default")

    assert inside == find_problems("default") != []


def test_tick_has_the_plain_name_and_health_finds_its_schedule(as_tenant, of_acme):
    (status,) = schedules.statuses()

    with as_tenant("acme"):
        properties = schedules.run_now("report-7").properties

    assert (properties["schedule"], schedule_of(properties)) == ("report-7", status.name)
