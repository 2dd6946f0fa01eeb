"""django-test-migrations, which drops all tables and migrates again, with muted signals."""

import pytest

pytestmark = pytest.mark.exhaustive

TASKS = {"default": {"BACKEND": "django_mqlite.task_backend.MqliteBackend"}}
TESTS = """
from celery import shared_task
from django.db import connection
from django.test import TransactionTestCase
from django_test_migrations.migrator import Migrator
from django_test_migrations.contrib.unittest_case import MigratorTestCase

from django_mqlite import task
from django_mqlite.testing import drain
from django_mqlite.transactions.schema_check import schema_differences


@task
def double(number):
    return 2 * number


@shared_task
def triple(number):
    return 3 * number


class AppBeforeTheQueue(MigratorTestCase):
    migrate_from, migrate_to = ("auth", None), ("auth", "0001_initial")

    def test_table(self):
        self.assertIn("auth_user", connection.introspection.table_names())


class AppAfterTheQueue(MigratorTestCase):
    migrate_from, migrate_to = ("sessions", None), ("sessions", "0001_initial")

    def test_table(self):
        self.assertIn("django_session", connection.introspection.table_names())


class Tasks(TransactionTestCase):
    def test_tasks_run_after_tables_with_rows_were_dropped(self):
        double.enqueue(1), triple.delay(1)
        Migrator().apply_initial_migration(("sessions", None))
        Migrator().reset()

        doubled, tripled = double.enqueue(2), triple.delay(2)

        self.assertEqual(len(drain()), 2)
        self.assertEqual((doubled.wait().return_value, tripled.get()), (4, 6))
        self.assertEqual(schema_differences(connection), [])
"""


def test_migration_tests_of_a_project_pass_with_all_apps(project):
    settings = {"TASKS": TASKS, "CELERY_RESULT_BACKEND": "mqlite://"}
    project.install_celery("django_mqlite.workflows", files={"mysite/tests.py": TESTS}, **settings)

    assert "Ran 3 tests" in project.run("manage.py", "test", "--noinput")
