"""django-dbbackup, in each version that treats SQLite differently."""

import pytest

from django_mqlite.other_apps import file_connector, is_before_version_5
from tests.support.workers import IS_POSTGRESQL

pytestmark = pytest.mark.exhaustive
sqlite_only = pytest.mark.sqlite_only("the connectors for SQLite")

SETTINGS = "mysite/settings.py"
CONNECTOR = 'DBBACKUP_CONNECTORS = {{"default": {{"CONNECTOR": "{}"}}}}\n'
EMPTY_DATABASE = "DROP SCHEMA public CASCADE; CREATE SCHEMA public"
OWN_ENGINE = """
from django_mqlite.conf import sqlite_options

DATABASES["default"]["ENGINE"] = "django_prometheus.db.backends.sqlite3"
DATABASES["default"]["OPTIONS"] = sqlite_options()
"""


@pytest.mark.parametrize(
    "settings",
    [
        "",
        pytest.param(CONNECTOR.format("dbbackup.db.sqlite.SqliteCPConnector"), marks=sqlite_only),
        pytest.param(OWN_ENGINE + CONNECTOR.format(file_connector()), marks=sqlite_only),
    ],
    ids=["default", "copy", "own-engine"],
)
def test_restore_beside_worker_removes_later_rows(project, settings):
    project.install_shop(f'INSTALLED_APPS += ["dbbackup"]\n{settings}')

    project.visit("backups")


@sqlite_only
def test_refused_restore_changes_nothing(project):
    project.install_shop('INSTALLED_APPS += ["dbbackup"]\n')

    project.play("backups:refuse_restores")


def test_backup_from_before_the_queue_is_restored(project):
    engine = project.database["ENGINE"].replace("django_mqlite", "django.db.backends")
    project.run("-m", "django", "startproject", "mysite", ".")
    project.append(SETTINGS, f"DATABASES['default'] = {project.database | {'ENGINE': engine}}\n")
    project.append(SETTINGS, 'INSTALLED_APPS += ["dbbackup"]\n')
    if is_before_version_5():
        project.append(SETTINGS, CONNECTOR.format(file_connector()))
    project.run("manage.py", "migrate")
    project.run("manage.py", "shell", "-c", "Group.objects.create(name='earlier')")
    project.run("manage.py", "dbbackup", "--output-path=backup")
    project.install_queue(SETTINGS)
    project.run("manage.py", "migrate")
    project.run("manage.py", "shell", "-c", "Group.objects.create(name='later')")
    if IS_POSTGRESQL:  # pg_restore keeps the tables of any app that the backup lacks
        project.run("manage.py", "dbshell", "--", "-c", EMPTY_DATABASE)

    project.run("manage.py", "dbrestore", "--input-path=backup", "--noinput")

    project.run("manage.py", "migrate")
    project.run("manage.py", "shell", "-c", "assert Group.objects.get().name == 'earlier'")
    project.run("manage.py", "runworker", "--burst")
