"""The input of enqueue and publish: encodings, JSON and JSON Lines."""

import pytest
from django.core.management import CommandError

from django_mqlite.models import Message, Subscription

from .calls import answer, mqlite

TEXT = "Grüße 🐘"
WITH_MARK = ("utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be")


def enqueued():
    return [message.data for message in Message.objects.order_by("pk")]


@pytest.mark.parametrize("locale", ["ascii", "cp1252"])
def test_stdin_is_utf_8_in_every_locale(queue, pipe, locale):
    pipe(f'"{TEXT}"'.encode(), locale=locale)

    mqlite("enqueue", "jobs", "-")

    assert enqueued() == [TEXT]


@pytest.mark.parametrize("encoding", WITH_MARK)
@pytest.mark.parametrize(("option", "data"), [((), [TEXT]), (("--text",), f'["{TEXT}"]\r\n')])
def test_byte_order_mark_decides_the_encoding(queue, pipe, encoding, option, data):
    pipe(f'\ufeff["{TEXT}"]\r\n'.encode(encoding))

    mqlite("enqueue", "jobs", "-", "--encoding", "cp1252", *option)

    assert enqueued() == [data]


@pytest.mark.parametrize(
    ("text", "options", "data"),
    [
        ("[1]", "", [1]),
        ("text", "--text --lines", "text"),
        ("一二", "--text --encoding utf-16-le", "一二"),  # begins like big-endian text
    ],
)
def test_utf_16_without_a_mark_is_read(queue, pipe, text, options, data):
    pipe(text.encode("utf-16-le"))

    mqlite("enqueue", "jobs", "-", *options.split())

    assert enqueued() == [data]


def test_other_encoding_must_be_named(queue, pipe):
    content = '[\n"Grüße"]'.encode("cp1252")
    pipe(content)
    with pytest.raises(CommandError, match=r"^Line 2 is not valid utf-8\. .* --encoding cp1252"):
        mqlite("enqueue", "jobs", "-")

    pipe(content)
    mqlite("enqueue", "jobs", "-", "--encoding", "cp1252")

    assert enqueued() == [["Grüße"]]


@pytest.mark.parametrize(
    ("content", "options", "error"),
    [
        (b'{"a": 1}\n{"a": 2}\n', "", "To enqueue a message for each line, pass --lines."),
        (b'{"a": 1, "a": 2}', "", "an object has the key 'a' twice"),
        ("[1]".encode("utf-16")[:-1], "", "The input is not valid utf-16"),
        (b"1", "--encoding base64", "Invalid encoding 'base64'"),
        (b"1", "--encoding ütf-8", "Invalid encoding 'ütf-8'"),
        (b'1\n\n{"a":\n', "--lines", "Line 3: invalid JSON at column 6"),
        (b"1\n[NaN]\n", "--lines", "Line 2: data[0] is nan"),
        (b"1\n" + b"[" * 100_000, "--lines", "Line 2: it is nested too deeply"),
        (b"a\n" + b"x" * 2**21, "--lines --text", "Line 2: A body of 2,097,152 bytes"),
        (b"1\n2\n", "--lines --unique-key k", "--unique-key identifies one message"),
        (b"1\n2\n", "--lines --message-id m", "--message-id identifies one message"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_invalid_input_is_explained_and_stores_nothing(queue, pipe, content, options, error):
    pipe(content)

    with pytest.raises(CommandError) as caught:
        mqlite("enqueue", "jobs", "-", *options.split())

    assert error in str(caught.value)
    assert enqueued() == []


def test_encoding_without_stdin_is_refused(queue):
    with pytest.raises(CommandError, match="--encoding applies to stdin"):
        mqlite("enqueue", "jobs", "1", "--encoding", "cp1252")


def test_each_line_is_a_message_with_the_options(queue, pipe):
    pipe('{"a": 1}\r\n\n \n\ufeffnull\r["b\u2028c"]'.encode())

    assert mqlite("enqueue", "jobs", "-", "--lines", "--subject", "s") == (
        "3 messages enqueued in queue jobs.\n"
    )
    assert enqueued() == [{"a": 1}, None, ["b\u2028c"]]
    assert {message.subject for message in Message.objects.all()} == {"s"}


def test_lines_of_text_lose_only_their_ends(queue, pipe):
    pipe(b" one \r\ntwo\n")

    mqlite("enqueue", "jobs", "-", "--lines", "--text")

    assert enqueued() == [" one ", "two"]


def test_duplicate_lines_are_reported(make_queue, clock):
    make_queue("once", dedup_window=60)

    assert mqlite("enqueue", "once", "1\n2\n1", "--lines") == (
        "2 messages enqueued in queue once.\nNot enqueued because their queue already has them: 1\n"
    )


def test_lines_are_published(queue):
    for name in ("mails", "stock"):
        Subscription.objects.subscribe("prices", name)

    copies = answer("publish", "prices", "1\n2", "--lines")["messages"]

    assert [copy["queue"] for copy in copies] == ["mails", "stock"] * 2
    assert enqueued() == [1, 1, 2, 2]
