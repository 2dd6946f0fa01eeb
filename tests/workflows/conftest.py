"""The queue that the workflows of these tests use."""

import pytest


@pytest.fixture(autouse=True)
def default_queue(settings, clock, make_queue):
    settings.MQLITE = {"QUEUES": {"default": {}}}
    return make_queue("default")
