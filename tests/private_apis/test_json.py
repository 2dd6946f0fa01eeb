"""The undocumented function of json that chooses the encoding of users' files."""

import json

import pytest

from django_mqlite.management.terminal.input import WITH_MARK

pytestmark = pytest.mark.sample


@pytest.mark.parametrize("encoding", [*WITH_MARK, "utf-8", "utf-16-le"])
def test_detect_encoding_names_the_codec_from_four_bytes(encoding):
    assert json.detect_encoding("text".encode(encoding)[:4]) == encoding
