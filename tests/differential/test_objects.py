"""An application that pickles dataclasses, paths, files and model instances."""

import pytest

from tests.support.waiting import wait_until

COMMON = {
    "MORE_APPS": ["proj.archive", "django_celery_results"],
    "CELERY_WORKER_CONCURRENCY": 1,
    "CELERY_WORKER_MAX_TASKS_PER_CHILD": 1,
    "CELERY_WORKER_SEND_TASK_EVENTS": True,
    "CELERY_TASK_SEND_SENT_EVENT": True,
    "CELERY_TASK_TRACK_STARTED": True,
    "CELERY_TASK_TIME_LIMIT": 1800,
    "CELERY_RESULT_EXTENDED": True,
    "CELERY_WORKER_LOST_WAIT": 1,
}
SIGNED = {
    "SIGNS": True,
    "CELERY_TASK_SERIALIZER": "sealed",
    "CELERY_RESULT_SERIALIZER": "sealed",
    "CELERY_ACCEPT_CONTENT": ["application/json", "application/x-sealed"],
}
JSON_RESULTS = {
    "CELERY_TASK_SERIALIZER": "pickle",
    "CELERY_RESULT_BACKEND": "django-db",
    "CELERY_ACCEPT_CONTENT": ["application/json", "application/x-python-serialize"],
}


def serve(deploy, migrated, settings):
    with deploy(migrated, **COMMON, **settings) as site:
        site.manage("migrate --run-syncdb")
        site.start_worker("-n archive@host -l INFO -f worker.log --without-mingle --without-gossip")
        yield site


@pytest.fixture(scope="module")
def signed(deploy, migrated):
    """Tasks and results are signed pickles, as in Paperless-ngx."""
    yield from serve(deploy, migrated, SIGNED)


@pytest.fixture(scope="module")
def json_results(deploy, migrated):
    """Tasks are pickles, and django-celery-results stores JSON, as in Yamtrack."""
    yield from serve(deploy, migrated, JSON_RESULTS)


@pytest.fixture(params=["signed", "json_results"])
def archive(request, broker):
    return request.getfixturevalue(request.param)


def act(site, action, *arguments, **options):
    module = "import_module('proj.archive.actions')"
    return site.evaluate(f"{module}.{action}(*{arguments}, **{options})")


def test_receivers_see_the_objects_of_a_task(archive):
    task_id = act(archive, "consume", "bill.pdf")

    history = act(archive, "history", task_id, 3)

    assert history == ["sent bill.pdf from folder", "started bill.pdf", "stored bill"]
    assert archive.outcome(task_id)[0] == "SUCCESS"


@pytest.mark.parametrize(
    ("name", "error"), [("a.broken", "Unreadable"), ("a.fatal", "WorkerLostError")]
)
def test_failure_reaches_the_receiver_and_the_errback(archive, name, error):
    task_id = act(archive, "consume", name)

    (report,) = archive.wait_for(f"report {task_id}")

    assert (report["error"], report["same"]) == (error, True)
    assert act(archive, "history", task_id, 3)[1:] == [f"started {name}", f"{error} in {name}"]
    assert archive.outcome(task_id) == ["FAILURE", error]


def test_time_limit_reaches_the_errback(archive):
    task_id = act(archive, "consume", "slow.endless", time_limit=1)

    (report,) = archive.wait_for(f"report {task_id}")

    assert (report["error"], report["same"]) == ("TimeLimitExceeded", True)
    assert archive.outcome(task_id) == ["FAILURE", "TimeLimitExceeded"]


def test_expired_task_reaches_the_receiver(archive):
    task_id = act(archive, "consume", "late.pdf", countdown=1, expires=0.5)

    assert act(archive, "history", task_id, 2)[1:] == ["revoked late.pdf"]
    assert archive.outcome(task_id)[0] == "REVOKED"


def test_running_task_is_tracked_and_can_be_terminated(archive):
    task_id = act(archive, "consume", "a.endless")
    archive.wait_for("a.endless")
    state = archive.evaluate(f"app.AsyncResult({task_id!r}).state")
    pongs = archive.evaluate("inspect('archive@host').ping()")

    archive.evaluate(f"app.control.revoke({task_id!r}, terminate=True)")

    assert (state, pongs) == ("STARTED", {"archive@host": {"ok": "pong"}})
    assert act(archive, "history", task_id, 3)[2] == "revoked a.endless"
    assert archive.outcome(task_id)[0] == "REVOKED"


@pytest.mark.parametrize(
    ("edit", "documents"),
    [
        ("split a.pdf b.pdf", {"a": None, "b": None}),
        ("split a.pdf b.broken", {"a": None, "original": 7}),
        ("split a.pdf b.fatal", {"a": None, "original": 7}),
        ("merge a.pdf", {"a": None}),
        ("merge a.broken", {"original": 7}),
        ("merge a.fatal", {"original": 7}),
    ],
)
def test_edit_deletes_or_restores_the_original(archive, edit, documents):
    assert act(archive, *edit.split()) == documents


@pytest.mark.parametrize("task", ["convert", "delegate"])
def test_retry_takes_new_objects(archive, task):
    task_id = act(archive, "send", task, "photo.png")

    assert archive.outcome(task_id) == ["SUCCESS", ["photo.pdf", "unsaved", 1]]


def test_automatic_retry_keeps_its_objects(archive):
    task_id = act(archive, "send", "insist", "a.pdf")

    assert archive.outcome(task_id) == ["FAILURE", "Unreadable"]
    assert [event["name"] for event in archive.events(f"insist {task_id}")] == ["a.pdf"] * 3


@pytest.mark.parametrize("size", [10, 2_500_000], ids=["small", "largest in memory"])
def test_uploaded_file_arrives(archive, size):
    assert archive.outcome(act(archive, "upload", size)) == ["SUCCESS", ["list.csv", size, "owner"]]


@pytest.mark.parametrize("shape", ["task", "chain", "group", "chord", "nested", "starmap"])
def test_results_keep_their_types(signed, shape):
    actual, expected = act(signed, "round_trip", shape)

    assert actual == expected


def test_progress_has_the_objects(signed):
    task_id = act(signed, "send", "pause", "a.pdf")

    signed.wait_for(f"paused {task_id}")

    assert signed.evaluate(f"app.AsyncResult({task_id!r}).info.path.name") == "a.pdf"


def test_extended_result_has_the_objects(signed):
    task_id = act(signed, "consume", "a.broken")
    signed.outcome(task_id)

    assert signed.evaluate(f"app.AsyncResult({task_id!r}).kwargs['scan'].path.name") == "a.broken"


def test_row_of_a_result_shows_the_arguments(json_results):
    task_id = act(json_results, "upload", 1)
    json_results.outcome(task_id)

    rows = "apps.get_model('django_celery_results.TaskResult').objects"
    row = json_results.evaluate(f"{rows}.get(task_id={task_id!r}).as_dict()")

    assert (row["task_name"], row["result"]) == ("Import a list", '["list.csv", 1, "owner"]')
    assert "'owner': <Document: owner>" in row["task_kwargs"]


def test_object_is_not_a_json_result(json_results):
    task_id = act(json_results, "send", "echo", "a.pdf")

    assert json_results.outcome(task_id) == ["FAILURE", "EncodeError"]


def test_task_with_a_wrong_signature_does_not_run(signed):
    task_id = act(signed, "consume_with_another_key", "a.pdf")

    signed.wait_for("wrong signature")
    signed.drain()

    assert "started a.pdf" not in act(signed, "history", task_id, 1)


def test_json_task_runs_beside_the_others(archive):
    assert archive.outcome(archive.send("add", 1, 2, serializer="json")) == ["SUCCESS", 3]


def test_replacing_a_child_logs_nothing(signed):
    log = signed.directory / "worker.log"
    ids = [act(signed, "send", "echo", "a.pdf") for _ in range(5)]
    first, last = (f"[{task_id}] succeeded" for task_id in (ids[1], ids[-1]))

    wait_until(lambda: last in log.read_text(), "the last task")

    lines = log.read_text().partition(first)[2].partition(last)[0].splitlines()[1:]
    assert [line for line in lines if "Task proj.archive.tasks.echo" not in line] == []


def test_periodic_task_takes_objects(site):
    site.settings |= {**COMMON, **SIGNED, "WATCHES_FOLDER": True}
    site.start_worker("")

    if site.differs("`beat_schedule`", redis=True, mqlite=False):
        site.start("celery -A proj beat")

    assert site.wait_for("watch", 2)[0]["name"] == "inbox"


def test_settings_pass_the_checks(archive):
    assert "Celery" not in archive.manage("check")
