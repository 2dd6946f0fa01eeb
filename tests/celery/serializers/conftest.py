"""An app whose tasks and results use signed pickle."""

import pytest
from kombu import serialization

from . import signed


@pytest.fixture
def decoded():
    """The payloads that have reached the decoder of the serializer "signed"."""
    payloads = []

    def loads(payload):
        payloads.append(payload)
        return signed.loads(payload)

    serialization.register("signed", signed.dumps, loads, signed.CONTENT_TYPE, "binary")
    yield payloads
    serialization.unregister("signed")


@pytest.fixture
def app_settings(decoded):
    return {
        "task_serializer": "signed",
        "result_serializer": "signed",
        "accept_content": [signed.CONTENT_TYPE],
    }
