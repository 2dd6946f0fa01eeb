"""The package's stored causes are reworded for tasks, and no other text is."""

import pytest

from django_mqlite.utils.task_terms import name_for_task, signalled_text_for_task, text_for_task


def test_numbers_keep_their_places():
    text = text_for_task("delivery 3 was interrupted, as were 12 before")

    assert text == "attempt 3 was interrupted, as were 12 before"


@pytest.mark.parametrize(
    "text", ["", "the parcel broke during delivery 3", "{0} #", "delivery 7: late"]
)
def test_text_of_the_project_is_unchanged(text):
    assert signalled_text_for_task(text, 1) == text


def test_error_class_of_the_project_is_unchanged():
    assert name_for_task("rentals.LeaseExpired") == "rentals.LeaseExpired"
