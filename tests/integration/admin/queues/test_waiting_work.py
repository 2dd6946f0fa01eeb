"""The status of a queue says what its ready calls wait for."""

import pytest
from django.urls import reverse

from django_mqlite import bulk_task, enqueue_many
from django_mqlite.queue.workers import register
from tests.integration.admin.pages import QUEUES, text_of, words_of
from tests.support.operations import record

from .test_overview import JOBS, status


@bulk_task(size=4, wait="1m", queue_name="jobs")
def index(ids: list[int]):
    return None


@pytest.fixture(autouse=True)
def _worker(settings, queue, clock):
    settings.MQLITE = {"TASK_MODULES": [__name__]}
    register("default", record())


def test_queue_is_not_idle_while_a_list_fills(viewer):
    for id in range(3):
        index.enqueue(id)

    assert status(text_of(viewer.get(QUEUES)), "jobs") == ("quiet", "waiting for a list to fill")
    assert "Waiting for a list to fill" in words_of(viewer.get(JOBS))
    index.enqueue(3)
    assert status(text_of(viewer.get(QUEUES)), "jobs") == ("quiet", "working")


def test_page_of_a_bulk_task_shows_its_size_and_wait(admin_client):
    url = reverse("admin:django_mqlite_task_change", args=[index.module_path])

    assert "Bulk task: size 4, wait 1 min" in words_of(admin_client.get(url))


def test_held_back_queue_says_that_a_key_is_paused(viewer, queue):
    queue.pause(key="customer-7")
    enqueue_many("jobs", range(3), limit_key="customer-7")

    page = text_of(viewer.get(QUEUES))

    assert status(page, "jobs") == ("quiet", "held back · a key or a group is paused")
    assert "customer-7" not in page


def test_undeclared_queue_does_not_claim_an_origin(viewer):
    assert "create_queue()" not in words_of(viewer.get(JOBS))
