"""The private APIs of celery/backend.py and chords.py."""

import inspect

import pytest
from celery import _state
from celery.backends.base import BaseBackend
from celery.result import AsyncResult
from celery.utils.functional import _regen, regen


@pytest.mark.parametrize(
    ("public", "hook"),
    [
        ("store_result", "_store_result"),
        ("get_task_meta", "_get_task_meta_for"),
        ("forget", "_forget"),
        ("save_group", "_save_group"),
        ("get_group_meta", "_restore_group"),
        ("delete_group", "_delete_group"),
        ("wait_for_pending", "_ensure_not_eager"),
    ],
)
def test_backend_calls_the_hook_of_its_subclass(public, hook):
    assert f"self.{hook}" in inspect.getsource(getattr(BaseBackend, public))


def test_get_result_meta_takes_the_outcome_and_the_request():
    parameters = list(inspect.signature(BaseBackend._get_result_meta).parameters)

    assert parameters[1:5] == ["result", "state", "traceback", "request"]


def test_maybe_set_cache_takes_the_stored_result():
    assert list(inspect.signature(AsyncResult._maybe_set_cache).parameters) == ["self", "meta"]


def test_lazy_header_is_a_regen_and_a_list_is_not():
    assert isinstance(regen(iter([1])), _regen)
    assert not isinstance(regen([1]), _regen)


def test_push_current_task_sets_the_current_task():
    _state.push_current_task(task := object())

    assert _state.get_current_task() is task
    assert _state.pop_current_task() is task
