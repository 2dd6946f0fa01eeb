"""mqlite export and mqlite import."""

import io
import json

import pytest
from django.core.management import CommandError
from django.db import OperationalError

from django_mqlite.message.mail import MAIL, MAIL_QUEUE
from django_mqlite.models import DeadLetter, Message
from django_mqlite.operations import export_import
from tests.support.operations import claim_one, dead_letter, enqueue_and_claim, overwrite

from .calls import answer, mqlite

JSON = "application/json"


@pytest.fixture
def load(tmp_path):
    """Import a file with this content, and return the JSON of the answer."""

    def load(content, *options):
        path = tmp_path / "dead.jsonl"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return answer("import", path, *options)

    return load


def export_and_purge(queue="jobs"):
    exported = mqlite("export", queue)
    DeadLetter.objects.filter(queue=queue).delete()
    return exported


def rows():
    """Return every column of the dead letters, except for what an import changes."""
    result = list(DeadLetter.objects.order_by("pk").values())
    for row in result:
        del row["id"]
        row["body"] = bytes(row["body"])
        row["properties"] = row["properties"] or {}
        row["properties"].pop("imported_from", None)
    return result


def test_every_column_survives(queue, clock, load):
    names = ("message_id", "unique_key", "correlation_id", "reply_to", "group_id", "subject")
    options = {name: f"{name} 🐘\n" for name in names}
    properties = {"z": "\0", "a": "ü"}
    message = enqueue_and_claim(
        "jobs", {"a": 1}, ttl=600, max_attempts=7, properties=properties, **options
    )
    clock.advance(1.5)
    message.abandon(delay=0, error=KeyError("注" * 900))
    message = claim_one("jobs", worker="w")
    message.set_progress(0.5, "half")
    clock.advance(1)
    message.reject("注" * 900, "", error=ValueError("\0"))
    overwrite(Message.objects.all(), interruptions=2, uncounted_retries=3)
    Message.objects.discard(Message.objects.enqueue("jobs", None, priority=-5, delay=9).pk)
    before, key = rows(), message.idempotency_key

    assert load(export_and_purge()) == {"imported": 2, "skipped": 0}

    assert rows() == before
    imported = DeadLetter.objects.order_by("pk").first()
    assert list(imported.properties.items()) == [*properties.items(), ("imported_from", key)]


@pytest.mark.parametrize(
    ("body", "content_type", "key"),
    [
        (b'{"b":1,"a":[12345678901234567890123,null]}', JSON, "data"),
        (b"null", JSON, "data"),
        (b'"text"', JSON, "data"),
        ("Grüße\r\n\0\x1b".encode(), "text/plain", "data"),
        ("Grüße".encode("cp1252"), "text/plain; charset=cp1252", "data"),
        (b"", "text/plain", "data"),
        (b'{"price": 19.90}', JSON, "body_base64"),
        (b'{"a":1,"a":2}', JSON, "body_base64"),
        (b"NaN", JSON, "body_base64"),
        (b"[" * 500 + b"]" * 500, JSON, "body_base64"),
        (b"\xff", "text/plain", "body_base64"),
        (b"\x00\xff", None, "body_base64"),
        (b"", None, "body_base64"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_body_survives_byte_for_byte(queue, load, body, content_type, key):
    dead_letter("jobs", body, content_type=content_type)

    exported = export_and_purge()
    load(exported)

    assert json.loads(exported).keys() & {"data", "body_base64"} == {key}
    assert exported.isascii()
    assert exported[:-1].isprintable()
    letter = DeadLetter.objects.get()
    assert (bytes(letter.body), letter.content_type) == (body, content_type)


def test_exports_with_and_without_a_limit_key_have_the_same_keys(make_queue):
    make_queue("jobs", fair=True)
    for key in (None, "a"):
        dead_letter("jobs", None, limit_key=key)

    lines = mqlite("export", "jobs").splitlines()

    assert [json.loads(line)["limit_key"] for line in lines] == [None, "a"]


def test_redriven_import_keeps_the_limit_of_its_key(make_queue, load):
    make_queue("keys", max_in_flight_per_key=1)
    for key in "aab":
        dead_letter("keys", None, limit_key=key)

    load(export_and_purge("keys"))
    DeadLetter.objects.redrive(DeadLetter.objects.values_list("pk", flat=True))

    assert sorted(m.limit_key for m in Message.objects.claim("keys", limit=9)) == ["a", "b"]


@pytest.mark.parametrize("name", ["groups", "strict"])
def test_redriven_import_keeps_the_order_of_its_group(group_queue, strict_queue, clock, load, name):
    messages = Message.objects.enqueue_many(name, range(3), group_id="a")
    for message in reversed(messages):
        clock.advance(1)
        Message.objects.discard(message.pk)

    load(export_and_purge(name))
    DeadLetter.objects.filter(queue=name).retry(discarded=True)

    for number in range(3):
        message = claim_one(name, limit=3)
        assert message.data == number
        message.complete()


def test_export_selects_as_purge_does_and_changes_nothing(queue, clock):
    for number in range(3):
        enqueue_and_claim("jobs", number).reject("Broken", error=KeyError() if number else None)
        clock.advance(60)
    Message.objects.enqueue("jobs", "active")
    before, stderr = rows(), io.StringIO()

    def exported(*options):
        lines = mqlite("export", "jobs", *options, stderr=stderr).splitlines()
        return [json.loads(line)["data"] for line in lines]

    assert exported() == [0, 1, 2]
    assert stderr.getvalue() == "3 failures of queue jobs exported.\n"
    assert exported("--error-class", "KeyError", "--limit", 1) == [1]
    assert exported("--older-than", "2m") == [0, 1]
    assert exported("--id", "#3") == [2]
    assert exported("--reason", "Other") == []
    assert rows() == before


def test_import_skips_originals_and_earlier_imports_but_no_twin(queue, load):
    for _ in range(3):
        dead_letter("jobs", "the same in every column but the id")
    exported = mqlite("export", "jobs")
    DeadLetter.objects.purge([1, 2])

    assert load(exported * 2) == {"imported": 2, "skipped": 4}
    assert load(exported) == {"imported": 0, "skipped": 3}
    assert DeadLetter.objects.count() == 3


def test_edited_line_is_imported_beside_its_original(queue, load):
    dead_letter("jobs", {"to": "nobody"})

    load(mqlite("export", "jobs").replace("nobody", "somebody"))

    assert DeadLetter.objects.order_by("pk").last().data == {"to": "somebody"}


def test_import_reads_stdin_as_powershell_writes_it_into_another_queue(queue, make_queue, pipe):
    make_queue("other")
    dead_letter("jobs", "Grüße")
    pipe(mqlite("export", "jobs").replace("\n", "\r\n").encode("utf-16"))

    assert mqlite("import", "-", "--into", "other") == "1 failed task imported.\n"
    assert DeadLetter.objects.get(queue="other").data == "Grüße"


def test_mail_is_not_imported_into_a_queue_that_cannot_send_it(queue, make_queue, pipe):
    make_queue(MAIL_QUEUE)
    dead_letter(MAIL_QUEUE, b"{}", content_type=MAIL)
    pipe(mqlite("export", MAIL_QUEUE).encode())

    with pytest.raises(CommandError, match="mail is sent only from"):
        mqlite("import", "-", "--into", "jobs")


def test_failed_import_can_be_repeated(queue, load, monkeypatch):
    for number in range(5):
        dead_letter("jobs", number)
    exported = export_and_purge()
    monkeypatch.setattr(export_import, "BATCH", 2)
    monkeypatch.setattr(export_import, "PAGE", 2)
    begin = export_import.write_transaction

    def fail_after_a_batch(using):
        if DeadLetter.objects.exists():
            raise OperationalError("disk I/O error")
        return begin(using)

    with monkeypatch.context() as patch:
        patch.setattr(export_import, "write_transaction", fail_after_a_batch)
        with pytest.raises(CommandError, match=r"2 of 5 failed tasks were imported\. Run the"):
            load(exported)

    assert load(exported) == {"imported": 3, "skipped": 2}
    assert [json.loads(line)["data"] for line in mqlite("export", "jobs").splitlines()] == [
        *range(5)
    ]


MISSING = object()


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"queue": "jobz"}, "There is no queue 'jobz'"),
        ({"queue": "groups"}, "queue 'groups' is group_fifo, and group_id is missing"),
        ({"queue": "strict", "priority": 1}, "priority cannot be combined"),
        ({"subjekt": "a"}, "has no key 'subjekt'; did you mean 'subject'?"),
        ({"id": MISSING}, "id is missing"),
        ({"data": MISSING}, "the body is missing"),
        ({"data": 1, "body_base64": "AA=="}, "there are two bodies"),
        ({"body_base64": "A A="}, "body_base64 is not base64"),
        ({"content_type": None}, "data does not fit the content_type None"),
        ({"data": "x" * 2**21}, "is over the limit"),
        ({"finished_at": "2026-01-01T00:00:00"}, "finished_at must be a time with an offset"),
        ({"enqueued_at": 1767225600}, "enqueued_at must be a time with an offset"),
        ({"delivery_count": "1"}, "delivery_count must be an int"),
        ({"subject": "\0"}, "subject must not contain NUL"),
        ({"errors": [{"message": "\0"}]}, "errors[0]['message'] must not contain NUL"),
        ({"progress": float("nan")}, "progress is nan"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_line_is_named_and_nothing_is_imported(
    queue, group_queue, strict_queue, load, change, error
):
    dead_letter("jobs")
    line = export_and_purge()
    changed = json.loads(line) | {"id": 99} | change
    invalid = json.dumps({name: value for name, value in changed.items() if value is not MISSING})

    with pytest.raises(CommandError, match=r"^Line 3: .* Nothing was imported\.$") as caught:
        load(f"{line}\n{invalid}\n")

    assert error in str(caught.value)
    assert not Message.objects.exists()


@pytest.mark.parametrize(
    ("damage", "error"),
    [
        (lambda line: line + line[:50], "Line 2: invalid JSON at column"),
        (lambda line: f"[{line.strip()}]", "Line 1: expected one object"),
    ],
    ids=["cut off", "array"],
)
def test_file_that_is_not_json_lines_is_refused(queue, load, damage, error):
    dead_letter("jobs")

    with pytest.raises(CommandError, match=error):
        load(damage(export_and_purge()))

    assert not Message.objects.exists()


def test_missing_file_is_named(queue, tmp_path):
    with pytest.raises(CommandError, match=r"Cannot read '.*none': No such file"):
        mqlite("import", tmp_path / "none")


def test_dead_letter_that_the_reaper_would_delete_needs_a_new_age(queue, clock, settings, load):
    settings.MQLITE = {"FAILED_MAX_AGE": 86_400}
    dead_letter("jobs")
    exported = export_and_purge()
    clock.advance(2 * 86_400)

    with pytest.raises(CommandError, match=r"failed 2 d ago, .* after 1 d: pass --reset-age"):
        load(exported)
    load(exported, "--reset-age")

    assert DeadLetter.objects.get().finished_at == clock.now
    assert load(exported, "--reset-age")["skipped"] == 1


@pytest.mark.parametrize(("option", "limit"), [("failed_max_count", 2), ("failed_max_bytes", 8)])
def test_import_that_would_displace_dead_letters_is_refused(queue, make_queue, load, option, limit):
    make_queue("small", **{option: limit})
    for name in ("small", "jobs", "jobs"):
        dead_letter(name, "four")

    with pytest.raises(CommandError, match=f"Line 2: queue 'small' would exceed its {option}"):
        load(mqlite("export", "jobs"), "--into", "small")
