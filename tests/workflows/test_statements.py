"""The statements of a child and of a replay do not depend on the length of the run."""

import pytest

from tests.support.runs import default_queue, done, noted, start  # noqa: F401
from tests.support.stepped_worker import counted_statements, make_worker  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.parametrize("earlier_steps", [0, 30])
@pytest.mark.sample
def test_statements_of_a_call(make_worker, earlier_steps):  # noqa: F811
    def steps(flow):
        for number in range(earlier_steps):
            flow.step(f"step-{number}", int)
        for name in "abc":
            flow.call(name, noted(name))

    def call_once():
        worker.step()  # the run enqueues its child
        worker.step()  # the child wakes the run
        worker.poll()

    start(steps)
    worker = make_worker("default")
    call_once()

    with counted_statements(sqlite=35, postgresql=19):
        call_once()

    assert done == ["a", "b"]
