"""The undocumented parts of Django that the system checks and the model fields use."""

from pathlib import Path

import pytest
from django.core import management
from django.db import connection, connections, models
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.test.utils import CaptureQueriesContext

from django_mqlite.checks.sqlite import transaction_mode_of
from django_mqlite.columns import DocumentColumn
from django_mqlite.fields import ComputedTextField
from django_mqlite.models import Message

pytestmark = pytest.mark.sample


def sqlite_connection(**options) -> DatabaseWrapper:
    return DatabaseWrapper({**connection.settings_dict, "NAME": ":memory:", "OPTIONS": options})


@pytest.mark.parametrize(("option", "mode"), [(None, "DEFERRED"), ("immediate", "IMMEDIATE")])
def test_get_connection_params_sets_transaction_mode_without_connecting(option, mode):
    unopened = sqlite_connection(transaction_mode=option)

    assert transaction_mode_of(unopened) == mode
    assert unopened.connection is None


def test_get_connection_params_has_the_timeout():
    assert sqlite_connection(timeout=3).get_connection_params()["timeout"] == 3


def test_database_attribute_is_the_driver_of_sqlite():
    assert sqlite_connection().Database.sqlite_version_info >= (3,)


@pytest.mark.postgresql_only("the driver is psycopg")
def test_database_attribute_is_the_driver_of_postgresql():
    assert connection.Database.__name__ == "psycopg"


def test_connections_settings_has_the_defaults_of_each_alias():
    assert list(connections) == list(connections.settings)
    assert {"ENGINE", "OPTIONS", "TIME_ZONE"} <= connections.settings["default"].keys()


def test_find_commands_and_get_commands_name_the_commands_of_an_app():
    assert "migrate" in management.find_commands(str(Path(management.__file__).parent))
    assert management.get_commands()["runreaper"] == "django_mqlite"


def test_select_format_decides_how_a_column_is_selected(db, monkeypatch):
    def select_marker(self, compiler, sql, params):
        assert not compiler.query.subquery
        return "'marker'", params

    monkeypatch.setattr(DocumentColumn, "select_format", select_marker)

    with CaptureQueriesContext(connection) as queries:
        list(Message.objects.values_list("properties"))

    assert "'marker'" in queries[0]["sql"]


def test_generated_marks_a_field_that_django_never_writes():
    assert not models.Field.generated
    assert models.GeneratedField.generated is ComputedTextField.generated is True


def test_referenced_fields_is_an_attribute_of_generated_fields():
    assert hasattr(models.GeneratedField, "referenced_fields")


def test_sqlite_introspection_has_a_method_for_collations():
    """`utils/introspection.py` overrides it."""
    assert callable(sqlite_connection().introspection._get_column_collations)
