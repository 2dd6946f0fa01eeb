"""The private state by which transactions/django_internals.py recognizes Django's tests."""

from unittest import mock

from django.db import connections, transaction
from django.test import utils


def test_setup_test_environment_leaves_a_mark():
    assert hasattr(utils._TestState, "saved_data")


def test_inner_atomic_block_ends_by_releasing_its_savepoint(db):
    wrapper = connections["default"]
    with mock.patch.object(wrapper, "savepoint_commit") as release, transaction.atomic():
        savepoint = wrapper.savepoint_ids[-1]

    release.assert_called_once_with(savepoint)
