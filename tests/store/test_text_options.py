"""The text options of a message, which the stores pass in a shorter form when they are missing."""

import pytest

from django_mqlite import Draft, GroupRequired, enqueue, enqueue_many
from django_mqlite.models import Message, Queue
from django_mqlite.types import TEXT_OPTIONS

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("name", TEXT_OPTIONS)
def test_text_zero_differs_from_a_missing_option(name):
    Queue.objects.create_queue("jobs", fair=True)

    enqueue("jobs", None)
    enqueue("jobs", None, **{name: "0"})
    enqueue_many("jobs", [None, Draft(None, **{name: "00"}), None])

    rows = Message.objects.order_by("pk").values(*TEXT_OPTIONS)
    given = [{option: text for option, text in row.items() if text is not None} for row in rows]
    assert given == [{}, {name: "0"}, {}, {name: "00"}, {}]


def test_rules_of_a_queue_treat_text_zero_as_given():
    Queue.objects.create_queue("jobs", ordering_mode="group_fifo")

    first, second = (enqueue("jobs", None, group_id="0", unique_key="0") for _ in range(2))

    assert (first.line, second.pk) == ("0", first.pk)
    with pytest.raises(GroupRequired):
        enqueue("jobs", None)
