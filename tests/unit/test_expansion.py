"""The measured size of a value is close to its size as JSON, but never above it."""

import json
import tracemalloc

import pytest

from django_mqlite.utils import expansion
from django_mqlite.utils.expansion import ValueTooLarge, check_size, normalized_parts


@pytest.fixture(autouse=True)
def _without_margin(monkeypatch):
    monkeypatch.setattr(expansion, "MARGIN", 1)
    monkeypatch.setattr(expansion, "MAX_REMEMBERED", 10)


@pytest.mark.parametrize("item", [1, 7, 8, 512, 2**20, 10**40, "世", "é😀", {"id": 10**7}, [1]])
def test_list_is_refused_only_over_its_limit(item):
    value = [item] * 100
    size = len(json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode())

    check_size(value, "the list", size, normalized_parts)
    with pytest.raises(ValueTooLarge):
        check_size(value, "the list", size * 9 // 10, normalized_parts)


def test_many_small_rows_need_little_memory_and_hide_no_expansion():
    rows, doubled = [{"id": number} for number in range(5_000)], [1]
    for _ in range(40):
        doubled = [doubled, doubled]

    tracemalloc.start()
    with pytest.raises(ValueTooLarge):
        check_size([rows, doubled], "the rows", 10**11, normalized_parts)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert peak < 100_000
