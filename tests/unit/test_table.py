"""Tables of the command line: what is left out, truncated and wrapped at each width."""

import pytest
from wcwidth import strip_sequences
from wcwidth import width as cell_len

from django_mqlite.management.terminal.table import Cell, Column, format_table, text_column


def cell(value):
    text = f"{value:,}" if isinstance(value, int) else value or "-"
    return Cell(text, text, is_empty=not value, is_number=isinstance(value, int))


def table(columns, *rows, width=None, parts=1):
    columns = [Column(column) if isinstance(column, str) else column for column in columns]
    cells = [[cell(value) for value in row] for row in rows]
    return format_table(columns, cells, width=width, parts=parts).splitlines()


def test_numbers_are_aligned_to_the_right_and_texts_to_the_left():
    assert table(["queue", "active", "note"], ["emails", 7, "a"], ["jobs", 12_345, "bc"]) == [
        "queue   active  note",
        "emails       7  a",
        "jobs    12,345  bc",
    ]


def test_columns_without_a_value_are_left_out_unless_they_are_kept():
    columns = ["queue", "active", "reason", Column("workers", is_kept=True)]

    assert table(columns, ["", 0, "", 0]) == ["queue  workers", "-            0"]


def test_free_text_is_truncated_before_anything_else():
    columns = ["id", text_column("subject"), "state"]

    assert table(columns, ["1234567890", "s" * 50, "dead-lettered"], width=50) == [
        "id          subject                  state",
        "1234567890  ssssssssssssssssssssss…  dead-lettered",
    ]


def test_columns_of_free_text_share_the_spare_room():
    columns = ["id", text_column("a"), text_column("b"), text_column("c")]

    (_, line) = table(columns, ["17", "a" * 60, "b" * 22, "c" * 60], width=80)

    assert line == f"17  {'a' * 24}…  {'b' * 22}  {'c' * 24}…"


@pytest.mark.parametrize("width", [None, 20, 30])
def test_colors_take_no_room_and_end_with_their_line(width):
    columns, texts = (
        [Column("id"), text_column("note"), Column("n")],
        ["17", "注文 " * 9 + "!", "None"],
    )
    cells = [Cell(text, f"\x1b[31;1m{text}\x1b[0m") for text in texts]

    lines = format_table(columns, [cells], width=width).splitlines()

    assert [*map(strip_sequences, lines)] == table(columns, texts, width=width)
    assert all(line.rpartition("\x1b[")[2].startswith("0m") for line in lines if "\x1b" in line)
    assert "None" in lines[-1]


def test_long_heading_is_broken_before_a_table_is_too_wide():
    columns = ["queue", "dead-lettered", "oldest due"]

    assert table(columns, ["jobs", 3, "5 min"], width=25) == [
        "          dead-  oldest",
        "queue  lettered  due",
        "jobs          3  5 min",
    ]


def test_long_first_value_is_on_a_line_of_its_own():
    assert table(["queue", "active"], ["q" * 20, 1], ["jobs", 22], width=20) == [
        "queue         active",
        "q" * 20,
        "                   1",
        "jobs              22",
    ]


def test_wide_table_becomes_records_with_all_values():
    columns = ["queue", "active", "locked", text_column("note")]

    assert table(columns, ["emails", 700_000, 12, ""], ["jobs", 1, 0, "paused"], width=22) == [
        "emails",
        "  active: 700,000",
        "  locked: 12",
        "jobs  active: 1",
        "  note: paused",
    ]


def test_wide_table_becomes_two_tables_if_it_may():
    columns = ["queue", "active", "locked", "done/h"]

    assert table(columns, ["emails", 700_000, 12, 5], width=24, parts=2) == [
        "queue    active  locked",
        "emails  700,000      12",
        "",
        "queue   done/h",
        "emails       5",
    ]


@pytest.mark.parametrize("width", range(20, 80))
def test_no_line_is_wider_than_the_terminal_and_no_number_is_cut(width):
    columns = ["id", "queue", "count", text_column("subject")]
    rows = [[1, "emails-第二", 123_456, "Grüße 🐘 an alle"], [22, "q" * 30, 7, "s" * 60]]

    lines = table(columns, *rows, width=width)

    assert max(map(cell_len, lines)) <= width
    assert any("123,456" in line for line in lines)


# The width of text

TEXTS = {
    "plain": 5,
    "Grüße": 5,
    "e\u0301": 1,
    "注文の確認": 10,
    "ﾊﾝｶｸ": 4,
    "🐘": 2,
    "❤\ufe0f": 2,
    "": 0,
}


@pytest.mark.parametrize("text", TEXTS)
def test_width_is_that_of_a_terminal(text):
    (_, line) = table(["0123456789", "n"], [text or "-", 1])

    assert line == (text or "-") + " " * (12 - (TEXTS[text] or 1)) + "1"


@pytest.mark.parametrize("text", [*filter(None, TEXTS), "注文の確認 🐘 e\u0301\u0301 confirmed"])
@pytest.mark.parametrize("width", [20, 21, 22, 27, 100])
def test_truncated_text_fits_and_is_the_beginning(text, width):
    text *= 11

    (_, line) = table(["id", text_column("subject")], ["17", text], width=4 + width)

    short = line.removeprefix("17  ")
    assert cell_len(short) <= width
    assert text.startswith(short.removesuffix("…").rstrip())
    assert (short == text) == (cell_len(text) <= width)


@pytest.mark.parametrize(
    ("text", "lines"),
    [
        ("the quick brown fox jumps over", ["  a: the quick brown", "  fox jumps over"]),
        ("a" * 40, ["  a:", "  " + "a" * 18, "  " + "a" * 18, "  aaaa"]),
        ("注文の確認" * 2, ["  a:", "  注文の確認注文の確", "  認"]),
    ],
)
def test_wrapped_text_is_complete_and_broken_at_spaces(text, lines):
    assert table(["id", "a"], ["17", text], width=20) == ["17", *lines]
