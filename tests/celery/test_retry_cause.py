"""A worker learns whether a task retries because of an exception, which `health` needs."""

import pytest

from django_mqlite.testing import drain


@pytest.mark.parametrize(("error", "expected"), [(None, ""), (KeyError(), "KeyError")])
def test_retry_passes_on_the_class_of_its_exception(task, error, expected):
    @task(bind=True)
    def poll(self):
        raise self.retry(exc=error, countdown=60)

    poll.delay()

    (message,) = drain(retries=False)
    assert message.delivery.ending.retry_cause == expected
