"""A workflow's annotations may have names that only type checkers import."""

from typing import TYPE_CHECKING

from django_mqlite.testing import drain
from django_mqlite.workflows import workflow

if TYPE_CHECKING:
    from collections.abc import Sequence

    from django_mqlite.workflows import Flow


@workflow
def total(flow: Flow, amounts: Sequence[int]):
    return flow.step("add", sum, amounts)


def test_workflow_with_such_annotations_runs(default_queue):
    result = total.enqueue([1, 2])

    drain()

    assert total.get_result(result.id).return_value == 3
