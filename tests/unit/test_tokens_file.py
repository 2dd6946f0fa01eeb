"""The encodings of the broker's tokens file."""

import pytest
from django.core.exceptions import ImproperlyConfigured

from django_mqlite.http.tokens import tokens_in

TOKEN = "0123456789abcdef"
TEXT = f"# für Zoë\r\n{TOKEN}\r\n"
UNICODE = ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le", "utf-32-be"]


@pytest.mark.parametrize(
    "content",
    [
        *(f"\ufeff{TEXT}".encode(name) for name in UNICODE),
        TEXT.encode("cp1252"),
        TOKEN.encode("utf-16-le"),
    ],
    ids=[*UNICODE, "comment in cp1252", "no mark"],
)
def test_tokens_file_is_decoded(tmp_path, content):
    (tmp_path / "tokens").write_bytes(content)

    assert tokens_in(tmp_path / "tokens") == (TOKEN.encode(),)


@pytest.mark.parametrize(
    "content",
    [
        TEXT.encode() + TOKEN.encode("utf-16-le"),
        TEXT.encode("utf-16")[:-1],
        f"{TOKEN}ä".encode("cp1252"),
    ],
    ids=["mixed", "truncated", "token in cp1252"],
)
def test_undecodable_token_is_refused_with_advice(tmp_path, content):
    (tmp_path / "tokens").write_bytes(content)

    with pytest.raises(ImproperlyConfigured, match=r"Line \d of .* save the file as UTF-8"):
        tokens_in(tmp_path / "tokens")


@pytest.mark.parametrize(
    "line", ["\x1b[32m# for the shop\x1b[0m", "\x1b[0m # shop", "\u200b#shop", "a\x7fb", "\x9b0m"]
)
def test_control_character_in_a_token_is_refused(tmp_path, line):
    (tmp_path / "tokens").write_bytes(f"{TOKEN}\r\n{line}\n".encode())

    with pytest.raises(ImproperlyConfigured, match=r"Line 2 of .* control character U\+"):
        tokens_in(tmp_path / "tokens")


@pytest.mark.parametrize(
    "code", [r"\033[1;32m", r"\33[0m ", r"\E[m", r"\u001b[32m", r"\e[K", "^[[32m", "[32m"]
)
def test_color_code_without_its_escape_character_is_refused(tmp_path, code):
    (tmp_path / "tokens").write_text(f"[m{TOKEN}[32m\n{code}#shop\n")

    with pytest.raises(ImproperlyConfigured, match=r"Line 2 of .* has a color code"):
        tokens_in(tmp_path / "tokens")


@pytest.mark.parametrize("prefix", [r"\n", "`e[32m", "ï»¿", "<", "-e ", TOKEN])
def test_text_before_a_comment_does_not_make_it_a_token(tmp_path, prefix):
    (tmp_path / "tokens").write_text(f"a#{TOKEN}#\n{prefix}# for the shop\n", "utf-8")

    with pytest.raises(ImproperlyConfigured, match=r"2 of the tokens file .* a comment"):
        tokens_in(tmp_path / "tokens")


@pytest.mark.parametrize("character", "\x1b\f\v\x1c\x85\u2028")
def test_control_character_does_not_end_a_comment(tmp_path, character):
    (tmp_path / "tokens").write_bytes(f"# for{character}the shop\r\t{TOKEN}\t# note".encode())

    assert tokens_in(tmp_path / "tokens") == (TOKEN.encode(),)
