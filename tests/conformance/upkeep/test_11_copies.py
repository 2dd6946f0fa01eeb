"""Rule 11.6: a copy of the database does not run the original's work."""

import json
import shutil
import socket
from contextlib import ExitStack
from io import StringIO
from pathlib import Path
from tempfile import mkdtemp

import httpx
import pytest
from django.core.management import CommandError, call_command
from django.db import connections

from django_mqlite import CopiedDatabase
from django_mqlite.models import AccessKey, Message, MetaEntry, Schedule
from django_mqlite.monitoring.health import find_problems
from django_mqlite.queue.upkeep import copies
from django_mqlite.queue.workers import register
from django_mqlite.testing import drain
from django_mqlite.transactions.django_internals import is_test_run
from django_mqlite.types import WorkerRecord
from django_mqlite.worker.inline.worker import InlineWorker
from tests.http.in_process import serve_in_process
from tests.http.serving import TOKEN
from tests.integration.mqlite_command.calls import Terminal, answer, failed, mqlite
from tests.support.workers import ALIAS, IS_POSTGRESQL, WorkerRouter, copy_of

pytestmark = [pytest.mark.rule("11.6"), pytest.mark.not_on_libsql("a used database is copied")]

STAGING = {"MQLITE_TEST_SECRET_KEY": "staging"}


@pytest.fixture
def production(database, settings, monkeypatch):
    """A database whose worker has started. This process does not count as a test run."""
    settings.DATABASE_ROUTERS = [WorkerRouter()]
    monkeypatch.setattr(copies, "is_test_run", lambda: False)
    monkeypatch.setattr(copies, "_accepted", {})
    start()
    return database


@pytest.fixture
def move(production, tmp_path):
    """Copy the database, and use the copy from then on."""
    with ExitStack() as stack:

        def move():
            production.close()
            directory = Path(mkdtemp(dir=tmp_path)) / "copy"
            production.name = stack.enter_context(copy_of(production.name, directory))
            connections[ALIAS].settings_dict["NAME"] = production.name

        yield move
        production.end_workers()
        production.close()


@pytest.fixture
def copy(production, move, settings):
    """A copy with another key, and a message of production."""
    production.enqueue("jobs")
    move()
    settings.SECRET_KEY = "staging"
    copies._accepted.clear()
    return production


def start() -> None:
    """Run the check of a new worker process."""
    copies._accepted.clear()
    copies.refuse_copy(ALIAS)


def is_refused() -> bool:
    try:
        start()
    except CopiedDatabase:
        return True
    return False


def register_worker() -> None:
    record = WorkerRecord(
        worker="live", host="host", boot_id="boot", pid_namespace=1, pid=1, process_started_at=0.0,
        queues=("jobs",), slots=1, in_flight=0, started_at=0,
    )  # fmt: skip
    register(ALIAS, record)


def fingerprint() -> str:
    return MetaEntry.objects.get(key="home").value


def replace_storage() -> None:
    """Keep the address, but let the record be that of another file or server."""
    record = json.loads(fingerprint())
    record["location"]["storage"] = ["elsewhere"]
    MetaEntry.objects.filter(key="home").update(value=json.dumps(record))


@pytest.mark.any_database
def test_no_process_runs_a_copy_before_clear_copy(copy):
    assert copy.run("migrate", **STAGING).ended_well()
    commands = [("runworker", "--burst"), ("runreaper", "--once"), ("runbroker", "--open")]
    for process in [copy.run(*command, **STAGING) for command in commands]:
        assert process.exit_code() == 1
        assert "`manage.py mqlite clear-copy`" in process.output
        assert "`manage.py mqlite adopt-copy`" in process.output
        assert "Traceback" not in process.output

    assert answer("clear-copy", "--yes")["deleted"] == 1
    own = copy.enqueue("jobs")

    assert copy.start("--burst", **STAGING).ended_well()
    assert copy.handled() == [own.pk]


def test_adopted_copy_runs_the_unfinished_work(copy):
    assert answer("adopt-copy", "--yes")["adopted"]
    assert not answer("adopt-copy")["adopted"]

    assert copy.start("--burst", **STAGING).ended_well()
    assert len(copy.handled()) == 1


def test_fingerprint_that_only_migrate_has_recorded_protects_a_copy(
    database, settings, monkeypatch
):
    monkeypatch.setattr(copies, "is_test_run", lambda: False)
    monkeypatch.setattr(copies, "_accepted", {})
    database.enqueue("jobs")  # this database is a copy of the migrated one
    settings.SECRET_KEY = "staging"

    assert is_refused()


@pytest.mark.any_database
def test_running_worker_stops_when_production_is_restored(production, move, set_constants):
    of_production = fingerprint()
    move()
    set_constants({"queue.upkeep.copies.CHECK_INTERVAL": 0})
    processes = [production.start(**STAGING).wait_ready(), production.run("runreaper", **STAGING)]
    processes[1].wait_said("the reaper has started")

    with production.transaction():
        production.enqueue("jobs", delay=3600)
        MetaEntry.objects.filter(key="home").update(value=of_production)

    for process in processes:
        assert process.exit_code() == 1
        assert "mqlite clear-copy" in process.output
        assert "Traceback" not in process.output
    assert fingerprint() == of_production


@pytest.mark.parametrize(
    "run",
    [
        lambda: Message.objects.claim("jobs"),
        lambda: Message.objects.claim_deferred("jobs", [1]),
        lambda: Message.objects.claim_and_delete("jobs"),
        lambda: drain("more-jobs"),
        lambda: InlineWorker(ALIAS, name="eager"),
    ],
    ids=["claim", "claim_deferred", "claim_and_delete", "drain", "eager"],
)
@pytest.mark.any_database
def test_copy_is_not_delivered_outside_workers(copy, run):
    with pytest.raises(CopiedDatabase):
        run()

    assert Message.objects.get().delivery_count == 0


@pytest.mark.any_database
def test_broker_in_a_site_refuses_to_receive_from_a_copy(copy):
    with serve_in_process(ALIAS) as broker, httpx.Client(transport=broker) as client:
        response = client.post(
            f"{broker.url}/mqlite.v1.QueueService/Receive",
            json={"queue": "jobs"},
            headers={"Authorization": f"Bearer {TOKEN}"},
        )

    assert response.status_code == 409
    assert "clear-copy" in response.text
    assert Path(copy.name).name not in response.text


@pytest.mark.any_database
def test_claims_do_not_repeat_the_check(production, django_assert_num_queries):
    with django_assert_num_queries(0, using=ALIAS):
        copies.refuse_copy_when_due(ALIAS)


@pytest.mark.parametrize("work", ["scheduled", "locked", "deferred", "schedule"])
def test_each_kind_of_unfinished_work_is_refused(production, move, settings, work):
    if work == "schedule":
        Schedule.objects.create_schedule("of-a-customer", every=60, queue="jobs", data=1)
    else:
        production.enqueue("jobs", delay=60 if work == "scheduled" else 0)
        for message in production.claim("jobs") if work != "scheduled" else ():
            if work == "deferred":
                message.defer()
    move()
    settings.SECRET_KEY = "staging"

    assert is_refused()


def test_copy_without_work_is_adopted_with_a_warning(production, move, settings, caplog):
    production.enqueue("jobs")
    production.claim("jobs")[0].reject("Broken")
    move()
    settings.SECRET_KEY = "staging"

    start()
    production.enqueue("jobs")

    assert not is_refused()
    assert "failed work and access keys" in caplog.text


@pytest.mark.any_database
def test_single_changes_do_not_add_up(production, move, settings, caplog):
    production.enqueue("jobs")
    for key in ("second", "third", "fourth", "fifth"):
        settings.SECRET_KEY = key
        assert not is_refused()
        move()
        assert not is_refused()

    move()
    settings.SECRET_KEY = "not a secret"  # a developer still has the first key
    assert is_refused()
    assert caplog.text.count("is now used with another SECRET_KEY") == 4


@pytest.mark.any_database
def test_worker_with_an_empty_key_runs_and_is_protected(production, move):
    message = production.enqueue("jobs")
    production.enqueue("nobody")

    assert production.start("--burst", MQLITE_TEST_SECRET_KEY="").ended_well()
    assert production.handled() == [message.pk]
    move()
    assert is_refused()


def test_copy_with_the_same_key_is_refused_if_debug_is_turned_on(production, move, settings):
    production.enqueue("jobs")
    move()
    settings.DEBUG = True

    with pytest.raises(CopiedDatabase, match="DEBUG was turned on") as raised:
        start()

    assert "SECRET_KEY" not in str(raised.value)
    assert answer("clear-copy", "--yes")["deleted"] == 1
    production.enqueue("jobs")
    move()  # as a developer moves the project's folder
    assert not is_refused()


@pytest.mark.any_database
@pytest.mark.parametrize("debug_after_move", [True, False])
def test_database_that_is_used_with_debug_can_move(production, move, settings, debug_after_move):
    production.enqueue("jobs")
    settings.DEBUG = True
    assert not is_refused()

    move()
    settings.DEBUG = debug_after_move

    assert not is_refused()


@pytest.mark.any_database
@pytest.mark.parametrize("has_started", [True, False])
def test_fingerprint_of_0_8_0_gets_debug_from_the_next_worker(
    production, move, settings, has_started
):
    production.enqueue("jobs")
    record = json.loads(fingerprint())
    del record["debug"]
    MetaEntry.objects.filter(key="home").update(value=json.dumps(record))
    if has_started:
        start()

    move()
    settings.DEBUG = True

    assert is_refused() == has_started


@pytest.mark.any_database
def test_fallback_counts_as_the_same_key(copy, settings):
    settings.SECRET_KEY_FALLBACKS = ["older", "not a secret"]
    assert not is_refused()

    settings.SECRET_KEY_FALLBACKS = []
    assert not is_refused()


@pytest.mark.any_database
def test_keys_that_alternate_do_not_turn_the_guard_off(production, move, settings):
    production.enqueue("jobs")
    for key in ("web", "worker", "web"):
        settings.SECRET_KEY = key
        start()

    move()
    settings.SECRET_KEY = "staging"

    assert is_refused()


def test_running_process_survives_a_failover_after_another_key(production, move, settings):
    production.enqueue("jobs")
    running = dict(copies._accepted)
    settings.SECRET_KEY = "of a newer process"
    start()
    move()
    settings.SECRET_KEY = "not a secret"
    copies._accepted.update(running)

    assert copies.refuse_copy(ALIAS)
    assert not is_refused()


def test_copy_at_the_same_address_is_refused(production, settings):
    production.enqueue("jobs")
    replace_storage()
    settings.SECRET_KEY = "staging"

    assert is_refused()


@pytest.mark.sqlite_only("the location of a file")
@pytest.mark.parametrize(
    ("is_restored", "has_new_host"), [(True, False), (False, True), (True, True)]
)
def test_file_has_moved_if_inode_and_host_are_new(
    production, settings, monkeypatch, is_restored, has_new_host
):
    production.enqueue("jobs")
    production.close()
    if is_restored:
        Path(shutil.copy(production.path, production.file("restored"))).replace(production.path)
    if has_new_host:
        monkeypatch.setattr(socket, "gethostname", lambda: "another")
    settings.SECRET_KEY = "new"

    assert is_refused() == (is_restored and has_new_host)


@pytest.fixture
def other_address(production, tmp_path):
    """Reach the same database under another name."""

    def use():
        production.close()
        settings = connections[ALIAS].settings_dict
        if IS_POSTGRESQL:
            settings["HOST"] += "/."
        else:
            (tmp_path / "link").symlink_to(production.path)
            settings["NAME"] = str(tmp_path / "link")

    return use


def test_migrate_with_another_key_and_address_does_not_stop_workers(
    production, settings, other_address
):
    MetaEntry.objects.filter(key="home").delete()
    production.enqueue("jobs")
    assert production.run("migrate", MQLITE_TEST_SECRET_KEY="placeholder").ended_well()
    assert fingerprint()

    other_address()

    assert not is_refused()


@pytest.mark.postgresql_only("a file has one real path")
@pytest.mark.parametrize("has_worker", [True, False])
def test_production_under_another_address_is_left_alone(
    production, settings, other_address, has_worker
):
    if has_worker:
        register_worker()
    before = fingerprint()
    other_address()
    settings.SECRET_KEY = "of a laptop"

    with pytest.raises(CopiedDatabase, match=r"SECRET_KEY_FALLBACKS.*adopt-copy.*clear-copy"):
        start()  # although the queue is empty
    assert [problem.code for problem in find_problems(ALIAS)] == ["copied_database"]
    production.enqueue("jobs")

    for command in ["clear-copy", *["adopt-copy"] * has_worker]:
        with pytest.raises(CommandError, match="be the original"):
            mqlite(command, "--yes")
    with pytest.raises(CopiedDatabase):
        copies.refuse_copy(ALIAS)
    assert fingerprint() == before


@pytest.mark.sqlite_only("the location of a file")
def test_same_file_under_another_real_path_is_not_a_copy(production, settings, tmp_path):
    production.enqueue("jobs")
    production.close()
    (tmp_path / "volume").hardlink_to(production.path)  # like a container's volume on its host
    connections[ALIAS].settings_dict["NAME"] = str(tmp_path / "volume")
    settings.SECRET_KEY = "of the host"

    with pytest.raises(CommandError, match="may be the original"):
        mqlite("clear-copy", "--yes")


@pytest.mark.postgresql_only("the identifier of a server")
def test_role_that_cannot_identify_the_server_is_not_refused(production, settings, monkeypatch):
    production.enqueue("jobs")
    monkeypatch.setattr(copies.store, "server_id", lambda connection: "")
    settings.SECRET_KEY = "new"

    assert not is_refused()


@pytest.mark.any_database
def test_setting_turns_the_guard_off(copy, settings):
    settings.MQLITE = {"REFUSE_COPIES": False}

    assert not is_refused()


@pytest.mark.any_database
def test_test_run_is_not_refused(copy, monkeypatch):
    monkeypatch.setattr(copies, "is_test_run", is_test_run)

    assert len(copy.claim("jobs")) == 1


@pytest.mark.any_database
def test_digest_is_short_and_salted(production, settings):
    first = json.loads(fingerprint())
    MetaEntry.objects.filter(key="home").update(value='{"location": 1}')
    start()

    assert len(first["digest"]) == 8
    assert json.loads(fingerprint())["digest"] != first["digest"]
    assert settings.SECRET_KEY not in fingerprint()


def test_health_and_doctor_report_a_copy_and_change_nothing(copy):
    before = fingerprint()

    assert "mqlite clear-copy" in failed("health")
    assert "(copied_database)" in failed("doctor", "--quick")
    assert fingerprint() == before


@pytest.mark.parametrize("change", ["nothing", "key", "location"])
def test_clearing_what_may_be_production_needs_force(production, move, settings, change):
    production.enqueue("jobs")
    if change == "key":
        settings.SECRET_KEY = "new"
    if change == "location":
        move()

    with pytest.raises(CommandError, match="may be the original"):
        mqlite("clear-copy", "--yes")

    assert answer("clear-copy", "--yes", "--force")["deleted"] == 1


def test_clearing_again_succeeds_while_there_is_nothing_to_delete(copy):
    mqlite("clear-copy", "--yes")
    before = fingerprint()

    assert answer("clear-copy", "--yes")["deleted"] == 0
    assert fingerprint() == before
    AccessKey.objects.create_key("partner", send=["jobs"])
    with pytest.raises(CommandError, match="may be the original"):
        mqlite("clear-copy", "--yes")


def test_force_does_not_clear_under_a_live_worker(production):
    production.enqueue("jobs")
    register_worker()

    with pytest.raises(CommandError, match="Worker live uses database"):
        mqlite("clear-copy", "--yes", "--force")

    assert production.left() == 1


def test_fresh_copy_is_cleared_despite_the_workers_of_production(production, move, settings):
    production.enqueue("jobs")
    production.claim("jobs")
    AccessKey.objects.create_key("partner", send=["jobs"])
    register_worker()
    move()
    settings.SECRET_KEY = "staging"

    mqlite("clear-copy", "--yes")

    assert (production.left(), production.registered(), AccessKey.objects.count()) == (0, 0, 0)


@pytest.mark.parametrize("command", ["clear-copy", "adopt-copy"])
@pytest.mark.any_database
def test_command_changes_nothing_without_confirmation(copy, monkeypatch, command):
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    question = StringIO()

    with pytest.raises(CommandError, match="Nothing was done"):
        mqlite(command, stderr=question)

    assert Path(copy.name).name in question.getvalue()
    assert is_refused()


def test_foreign_key_prevents_clearing_and_is_named(copy):
    copy.rows("CREATE TABLE orders (message bigint REFERENCES mqlite_messages (id))")
    copy.rows("INSERT INTO orders SELECT id FROM mqlite_messages")

    with pytest.raises(CommandError, match="a row of orders refers to"):
        mqlite("clear-copy", "--yes")

    assert is_refused()


def test_loaded_dump_of_production_is_refused(production, move, settings, tmp_path):
    production.enqueue("jobs")
    dump = str(tmp_path / "dump.json")
    call_command("dumpdata", "django_mqlite", database=ALIAS, output=dump, verbosity=0)
    move()
    settings.SECRET_KEY = "staging"
    mqlite("clear-copy", "--yes")

    call_command("loaddata", dump, database=ALIAS, verbosity=0)

    assert is_refused()


def test_fixture_without_work_does_not_make_production_a_copy(production, settings, tmp_path):
    of_production, dump = fingerprint(), str(tmp_path / "seed.json")
    replace_storage()
    MetaEntry.objects.filter(key="home").update(
        value=fingerprint().replace('"salt": "', '"salt": "dev')
    )
    call_command("dumpdata", "django_mqlite", database=ALIAS, output=dump, verbosity=0)
    MetaEntry.objects.filter(key="home").update(value=of_production)
    production.enqueue("jobs")

    call_command("loaddata", dump, database=ALIAS, verbosity=0)

    assert (fingerprint(), is_refused()) == (of_production, False)


@pytest.mark.postgresql_only("a file has one real path")
def test_process_without_the_guard_does_not_adopt_production(production, settings, other_address):
    register_worker()
    before = fingerprint()
    other_address()
    settings.SECRET_KEY = "of a laptop"
    settings.MQLITE = {"REFUSE_COPIES": False}

    assert not is_refused()
    assert not copies.refuse_copy(ALIAS)  # the periodic check finds no change
    assert fingerprint() == before
