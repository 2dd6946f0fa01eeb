"""Under each agent, every pool does its work once, and stops on TERM."""

import sqlite3
from contextlib import closing

import pytest

from .conftest import POOLS, under
from .vendors import Agent, Datadog, Elastic, NewRelic, OpenTelemetry

under_each = under(Datadog, NewRelic, Elastic, OpenTelemetry)


@under_each
@pytest.mark.parametrize("pool", POOLS)
def test_tasks_of_every_kind_leave_their_rows(site, pool):
    with site.worker(pool) as worker:
        site.play("every_kind")

    assert "at import" not in worker.output  # the agent's connection does not count as shared


@under_each
def test_replaced_children_of_celery_run_tasks(site):
    with site.worker("celery prefork"):
        site.play("replaced_children")


@under(Datadog, NewRelic, Elastic)
def test_functions_with_the_decorator_of_the_agent_run(site):
    site.configure('MQLITE["TASK_MODULES"] = ["tests.agents.shop.decorated"]\n')

    with site.worker("threads"):
        site.play("decorated_functions")


@under_each
@pytest.mark.sqlite_only("PostgreSQL is backed up by its own tools")
@pytest.mark.parametrize("engine", ["django_mqlite.sqlite3", "django.db.backends.sqlite3"])
def test_backups_are_written_and_restored(site, engine):
    site.configure(
        "from django_mqlite.conf import sqlite_options\n"
        f"DATABASES['default']['ENGINE'] = {engine!r}\n"
        f"DATABASES['default']['OPTIONS'] = {'{}' if 'mqlite' in engine else 'sqlite_options()'}\n"
        "INSTALLED_APPS += ['dbbackup']\n"
    )

    site.manage("mqlite", "enqueue", "celery", "{}")
    site.manage("dbbackup", "--output-path=backup")
    site.manage("mqlite", "enqueue", "celery", "{}")
    site.manage("dbrestore", "--noinput", "--input-path=backup")
    site.manage("mqlite", "backup", "copy")

    with closing(sqlite3.connect(site.project.directory / "copy")) as copy:
        assert copy.execute("SELECT queue FROM mqlite_messages").fetchall() == [("celery",)]


@under(Agent)
@pytest.mark.postgresql_only("django-pgtrigger supports no other database")
def test_operations_work_while_pgtrigger_ignores_triggers(site):
    site.configure(
        'INSTALLED_APPS += ["pgtrigger"]\n'
        'MQLITE["TASK_MODULES"] = ["tests.agents.shop.protected"]\n'
        'MAILERS["default"] = {"BACKEND": "django_mqlite.mail.EmailBackend"}\n'
        'MQLITE["MAIL_BACKEND"] = "django.core.mail.backends.console.EmailBackend"\n'
    )
    site.manage("migrate")

    with site.worker("threads") as worker:
        site.play("ignored_triggers")

    assert worker.output.count("Subject: Order 7") == 1
