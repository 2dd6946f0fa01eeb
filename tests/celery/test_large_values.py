"""A value over its limit is refused before the package makes copies of it."""

import pytest
from django.utils.safestring import SafeString
from kombu.exceptions import EncodeError

from django_mqlite import MessageTooLarge
from django_mqlite.celery.serializers import values
from django_mqlite.testing import drain

LIMIT = 100_000
LARGE = "x" * 2_000_000
WIDE = "世" * 1_100_000
"""Text that is far over the limit only in bytes, not in characters."""


@pytest.fixture(params=["json", "pickle"])
def app_settings(request, settings, monkeypatch):
    def b64encode(data, encode=values.b64encode):
        assert len(data) < LIMIT
        return encode(data)

    monkeypatch.setattr(values, "b64encode", b64encode)
    settings.MQLITE = {"MAX_BODY_BYTES": LIMIT}
    name = request.param
    return {"task_serializer": name, "result_serializer": name, "accept_content": [name]}


@pytest.mark.parametrize("compression", [None, "zlib"])
def test_large_call_is_refused_early(add, compression):
    with pytest.raises(MessageTooLarge, match=r"at least .* limit of 100,000"):
        add.apply_async((LARGE, ""), compression=compression)


def test_large_call_from_a_task_is_refused_early(task, add):
    @task
    def send():
        with pytest.raises(MessageTooLarge) as refusal:
            add.delay(LARGE, "")
        return str(refusal.value)

    result = send.delay()
    drain()

    assert "at least" in result.get()


@pytest.mark.parametrize(
    "value", [LARGE, WIDE, SafeString(WIDE)], ids=["ascii", "beyond ascii", "subclass"]
)
def test_large_result_is_refused_early(task, value):
    @task
    def export():
        return value

    result = export.delay()
    drain()

    with pytest.raises(EncodeError, match=r"at least .* limit of 100,000"):
        result.get()


def test_value_below_the_limit_is_accepted(add):
    result = add.delay("x" * 70_000, "")
    drain()

    assert len(result.get()) == 70_000
