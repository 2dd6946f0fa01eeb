"""Masks hold wherever the admin shows content: in calls, binary bodies, progress and errors."""

import html
import json
import re
import sys

import pytest
from django.contrib.admin import AdminSite
from django.urls import reverse

from django_mqlite.admin.messages.masking import MASK
from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.message import TASK
from django_mqlite.models import Message
from django_mqlite.schedules.dispatcher import Dispatcher
from tests.integration.admin.pages import DEAD_LETTERS, MESSAGES, listed, page_of, text_of
from tests.integration.tasks import calls
from tests.support.operations import claim_one, enqueue_and_claim, overwrite

SECRET = "hunter2"
BY_KEY = {"ADMIN_MASKED_KEYS": ["password"]}


def mask_json_key(text, message, part):
    return re.sub(r'("password": )"[^"]*"', rf'\1"{MASK}"', text)


def mask_value(text, message, part):
    return text.replace(SECRET, f"({part})")


def describe_bytes(text, message, part):
    return f"{len(message.body)} bytes of protobuf"


both_masks = pytest.mark.parametrize(
    "mask", [BY_KEY, {"ADMIN_BODY": mask_json_key}], ids=["keys", "callable"]
)
pytestmark = pytest.mark.usefixtures("queue")


def shown(client, message: Message) -> str:
    """Return the message's page, its download, and the list of its state."""
    message = Message.objects.get(pk=message.pk)
    pages = [client.get(page_of(message)), client.get(MESSAGES, {"state": message.state})]
    if message.state == "dead_lettered" and (letters := client.get(DEAD_LETTERS)).status_code < 400:
        pages.append(letters)
    download = client.get(reverse("admin:django_mqlite_message_body", args=[message.pk]))
    return html.unescape("".join(map(text_of, pages))) + download.content.decode(errors="replace")


def task(path: str, *args, **kwargs) -> Message:
    call = {"args": list(args), "kwargs": kwargs}
    return Message.objects.enqueue("jobs", call, subject=path, content_type=TASK)


@pytest.fixture
def reader(make_staff):
    """A user without the permission `view_body`."""
    return make_staff("view_message", "view_deadletter", "view_schedule")


@both_masks
def test_call_of_a_task_is_masked_like_its_body(viewer, settings, mask):
    settings.MQLITE = mask

    text = shown(viewer, task("shop.tasks.log_in", user="ada", password=SECRET))

    assert f"(user='ada', password='{MASK}')" in text
    assert SECRET not in text


def test_call_is_left_out_if_the_masked_body_is_not_json(viewer, settings):
    settings.MQLITE = {"ADMIN_BODY": describe_bytes}

    text = shown(viewer, task("shop.tasks.log_in", password=SECRET))

    assert "log_in</b><span>(…)" in text
    assert SECRET not in text


@pytest.mark.parametrize(
    ("function", "key", "arguments"),
    [("one_or_two", "second", ["ada", SECRET]), ("report_with_context", "kind", ["ada", SECRET])],
)
def test_positional_argument_is_masked_by_its_name(viewer, settings, function, key, arguments):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": [key]}

    text = shown(viewer, task(f"{calls.__name__}.{function}", *arguments))

    assert f"='ada', {key}='{MASK}')" in text
    assert SECRET not in text


def test_bytes_argument_is_masked_in_an_error_that_quotes_it(viewer, settings, make_queue):
    settings.MQLITE = {"ADMIN_MASKED_KEYS": ["value"]}
    settings.TASKS = {
        "default": {**settings.TASKS["default"], "OPTIONS": {"TYPED_ARGUMENTS": True}}
    }
    make_queue("default")
    calls.echo.enqueue(secret := SECRET.encode())
    message = claim_one("default")
    message.abandon(error=ValueError(f"{secret!r} was refused"))

    text = shown(viewer, message)

    assert f"b'{MASK}' was refused" in text
    assert SECRET not in text


def test_arguments_of_an_unknown_task_are_masked_without_an_import(viewer, settings, monkeypatch):
    settings.MQLITE = BY_KEY
    monkeypatch.delitem(sys.modules, "colorsys", raising=False)

    text = shown(viewer, task("colorsys.rgb_to_hls", SECRET))

    assert SECRET not in text
    assert "colorsys" not in sys.modules


@both_masks
def test_json_in_a_binary_body_is_masked(viewer, settings, mask):
    settings.MQLITE = mask
    body = json.dumps({"user": "ada", "password": SECRET}, separators=(",", ":")).encode()

    text = shown(viewer, Message.objects.enqueue("jobs", body))

    assert f'"user": "ada",\n  "password": "{MASK}"' in text
    assert "hunt" not in text
    assert SECRET.encode().hex(" ")[:8] not in text


@both_masks
@pytest.mark.parametrize("start", [b"\x81\xa8", b"\x0a\x08"], ids=["not UTF-8", "UTF-8"])
def test_binary_body_is_not_shown_while_masks_are_set(viewer, settings, mask, start):
    settings.MQLITE = mask

    text = shown(viewer, Message.objects.enqueue("jobs", start + SECRET.encode()))

    assert "cannot be masked" in text
    assert SECRET not in text
    assert SECRET.encode().hex(" ") not in text


def test_callable_can_format_a_binary_body(viewer, settings):
    settings.MQLITE = {"ADMIN_BODY": describe_bytes}

    assert "2 bytes of protobuf" in shown(viewer, Message.objects.enqueue("jobs", b"\x81\xa8"))


@pytest.mark.parametrize(
    "body",
    [
        {"users": [{"name": "ada", "Old_PASSWORD": {"plain": [SECRET]}}]},
        {"name": "ada", "request": json.dumps({"password": SECRET})},
        {"name": "ada", "password": SECRET, "url": f"postgres://shop:{SECRET}@db"},
        f'{{"name": "ada", "password":\n["{SECRET}"]}}',
        f"name=ada&password={SECRET}",
        f"name: ada\npassword: my {SECRET}",
        f"<name>ada</name><password>{SECRET}</password>",
    ],
    ids=["nested", "JSON in JSON", "repeated", "JSON as text", "form", "lines", "XML"],
)
def test_key_is_masked_in_each_form_of_a_body(viewer, settings, body):
    settings.MQLITE = BY_KEY

    text = shown(viewer, Message.objects.enqueue("jobs", body))

    assert "ada" in text
    assert SECRET not in text


def test_value_of_a_key_is_masked_in_texts_that_quote_it(viewer, settings):
    settings.MQLITE = BY_KEY
    value = f"{SECRET}\\é"
    properties = {"tenant": "acme", "password": "swordfish"}
    message = enqueue_and_claim("jobs", {"password": value}, properties=properties)
    message.set_progress(0.4, f"trying {value}")
    texts = [shown(viewer, message)]
    message.abandon(delay=0, error=KeyError(value))
    claim_one("jobs").reject("Refused", f"refused {value}", error=ValueError(json.dumps(value)))
    texts.append(shown(viewer, message))
    overwrite(Message.objects.all(), state="completed", kept_until=2**42, result=[f"sent {value}"])
    texts.append(shown(viewer, message))

    for text, words in zip(texts, ("trying ", 'ValueError: "'), strict=False):
        assert words + MASK in re.sub("<.*?>", "", text.rpartition("result_list")[2])
    for text, word in zip(texts, ("trying", "refused", "sent"), strict=True):
        assert f"{word} {MASK}" in text
        assert "acme" in text
        assert SECRET not in text
        assert "swordfish" not in text


def test_key_is_masked_in_an_error_although_the_body_lacks_it(viewer, settings):
    settings.MQLITE = BY_KEY
    message = enqueue_and_claim("jobs", 1)
    message.abandon(delay=60, error=ValueError({"password": SECRET, "user": "ada"}))

    text = shown(viewer, message)

    assert f"{{'password': {MASK}, 'user': 'ada'}}" in text
    assert SECRET not in text


def test_deeply_nested_body_is_not_shown_unmasked(viewer, settings):
    settings.MQLITE = BY_KEY
    body = b"[" * 100_000 + b'{"password": "hunter2"}' + b"]" * 100_000

    text = shown(viewer, Message.objects.enqueue("jobs", body, content_type="application/json"))

    assert "nested too deeply" in text
    assert SECRET not in text


def test_masked_keys_turn_off_the_search_in_contents(viewer, settings):
    settings.MQLITE = BY_KEY

    assert "You may not use this filter" in text_of(viewer.get(MESSAGES, {"contains": SECRET}))


def test_text_of_progress_is_masked_and_needs_the_permission(viewer, reader, settings):
    message = enqueue_and_claim("jobs", 1)
    message.set_progress(0.4, f"trying {SECRET}")

    hidden = shown(reader, message)
    settings.MQLITE = {"ADMIN_BODY": mask_value}
    masked = shown(viewer, message)

    assert hidden.count("40 %") == masked.count("40 %, trying (progress)") == 3
    assert SECRET not in hidden + masked


def test_unique_key_of_a_task_is_hidden_with_its_arguments(viewer, reader):
    call = {"args": [SECRET], "kwargs": {}}
    message = Message.objects.enqueue("jobs", call, content_type=TASK, unique_key=f"key-{SECRET}")

    assert f"key-{SECRET}" in shown(viewer, message)
    assert SECRET not in shown(reader, message)


def test_search_among_dead_letters_quotes_no_error_of_a_retry(reader):
    message = enqueue_and_claim("jobs", 1)
    message.abandon(delay=60, error=KeyError(SECRET))

    page = text_of(reader.get(DEAD_LETTERS, {"q": message.pk}))

    assert "failed with KeyError" in page
    assert SECRET not in page


def test_error_of_a_schedule_needs_the_permission(reader, make_staff, settings, monkeypatch, clock):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    settings.MQLITE = {"SCHEDULES": {"s": {"every": 60, "queue": "missing"}}}
    dispatcher = Dispatcher.of_project("default")
    dispatcher.poll()
    clock.advance(60)
    dispatcher.poll()
    url = reverse("admin:django_mqlite_schedule_changelist")
    permitted = make_staff("view_schedule", "view_body")

    assert "cannot be enqueued: QueueNotFound" in text_of(permitted.get(url))
    assert "cannot be enqueued: hidden" in text_of(reader.get(url))


class PublicBodies(MessageAdmin):
    """Shows the content of messages with the subject `public` only."""

    def has_view_body_permission(self, request, obj=None):
        return obj is None or obj.subject == "public"


def test_search_does_not_find_text_in_a_hidden_body(make_request):
    public = Message.objects.enqueue("jobs", SECRET, subject="public")
    Message.objects.enqueue("jobs", SECRET)

    response = PublicBodies(Message, AdminSite()).changelist_view(make_request(contains=SECRET))

    assert listed(response.render()) == [public.pk]


@pytest.mark.parametrize("subject", ["public", "private"])
def test_explanation_quotes_the_error_of_a_head_only_if_visible(make_request, make_queue, subject):
    make_queue("line", ordering_mode="strict_fifo")
    enqueue_and_claim("line", 1, subject=subject).abandon(delay=60, error=KeyError(SECRET))
    behind = Message.objects.enqueue("line", 1, subject="public")

    response = PublicBodies(Message, AdminSite()).change_view(make_request(), str(behind.pk))

    assert (SECRET in text_of(response.render())) == (subject == "public")
