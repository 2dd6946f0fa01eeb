"""The walk through nested values."""

from itertools import islice

import pytest

from django_mqlite.utils.json_walk import is_deeper_than, path_text, walk


def paths(value, **options):
    return [path_text("data", path) for path, _ in islice(walk(value, **options), 10)]


def test_walk_yields_values_in_the_order_of_the_text():
    assert paths({"a": [1, (2,), []], "b": "text"}) == [
        "data",
        "data['a']",
        "data['a'][0]",
        "data['a'][1]",
        "data['a'][1][0]",
        "data['a'][2]",
        "data['b']",
    ]


def test_walk_enters_a_shared_container_each_time():
    shared = [1]

    assert paths([shared, shared]) == ["data", "data[0]", "data[0][0]", "data[1]", "data[1][0]"]


def test_walk_with_once_ends_on_cycles():
    outer, inner = [], []
    outer.append(inner)
    inner += [outer, inner]

    assert paths(outer, once=True) == ["data", "data[0]", "data[0][0]", "data[0][1]"]


def test_walk_does_not_recurse():
    value = []
    for _ in range(5_000):
        value = [value]

    assert max(len(path) for path, _ in walk(value)) == 5_000


@pytest.mark.parametrize(("value", "depth"), [("text", 0), ([], 1), ([1], 1), ([1, {"a": []}], 3)])
def test_depth_counts_containers(value, depth):
    assert not is_deeper_than(value, depth)
    assert depth == 0 or is_deeper_than(value, depth - 1)
