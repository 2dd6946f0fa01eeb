"""The verdict on a run of Celery's own tests."""

import pytest

from tests.celery_suite.expected import problems


@pytest.mark.parametrize(
    ("test", "outcome", "is_problem"),
    [
        ("test_chain[a-1]", "failed", False),
        ("test_chain[a-1]", "passed", True),
        ("test_chain[a-2]", "passed", False),
        ("test_chain[a-2]", "xfailed", False),
        ("test_chain[a-2]", "failed", True),
        ("test_chain[a-2]", "skipped", True),
        ("test_chain[a-2]", "not run", True),
    ],
)
def test_only_the_listed_tests_may_and_must_not_pass(test, outcome, is_problem):
    lines = problems({f"test_canvas.py::{test}": outcome}, {"test_chain[*-1]": "a reason"})

    assert len(lines) == is_problem
