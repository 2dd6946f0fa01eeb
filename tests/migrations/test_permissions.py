"""Migration 0011 renames the permissions that have an effect, and deletes the others."""

import sys

import pytest
from django.apps import apps
from django.contrib.auth.management import create_permissions
from django.contrib.auth.models import Group, Permission, User
from django.core.management import call_command
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.test import modify_settings

from tests.support.engines import execute

BEFORE = [
    ("auth", "0012_alter_user_first_name_max_length"),
    ("django_mqlite", "0010_replicated_ids"),
]
MENUS = """
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("auth", "0001_initial")]
    operations = [
        migrations.CreateModel("MenuItem", [
            ("id", models.AutoField(primary_key=True)),
            ("permission", models.ForeignKey("auth.Permission", models.CASCADE)),
            ("also", models.ManyToManyField("auth.Permission", related_name="+")),
        ]),
    ]
"""


def own():
    return Permission.objects.filter(content_type__app_label="django_mqlite")


def names():
    return dict(own().values_list("codename", "name"))


def migrate(*target):
    call_command("migrate", *target, verbosity=0)


def create_again(registry):
    """Do what post_migrate does in a new database; the tests have disconnected that receiver."""
    own().delete()
    create_permissions(apps.get_app_config("django_mqlite"), verbosity=0, apps=registry)


@pytest.fixture
def current(transactional_db):
    """The names in a new database. Leaves the 55 permissions that Django created before 0011."""
    current = names()
    migrate("django_mqlite", "0010")
    create_again(MigrationLoader(connection).project_state(BEFORE).apps)
    assert (len(current), own().count()) == (30, 55)
    yield current
    migrate()
    create_again(apps)


@pytest.fixture
def menus(current, settings, tmp_path, monkeypatch):
    """Install an app with a foreign key to permissions."""
    directory = tmp_path / "menus" / "migrations"
    directory.mkdir(parents=True)
    for package in (directory, directory.parent):
        (package / "__init__.py").touch()
    (directory / "0001_initial.py").write_text(MENUS)
    monkeypatch.syspath_prepend(tmp_path)
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "menus"]
    yield
    migrate("menus", "zero")
    for name in [name for name in sys.modules if name.partition(".")[0] == "menus"]:
        del sys.modules[name]


class Router:
    """Keep one app out of the database."""

    def __init__(self, label):
        self.label = label

    def allow_migrate(self, db, app_label, **hints):
        return app_label != self.label


@pytest.mark.rule("11.4")
@pytest.mark.parametrize("named_by", ["Django", "0.8.0"])
def test_every_grant_of_a_used_permission_survives(current, named_by):
    for row in own() if named_by == "0.8.0" else ():
        row.name = current.get(row.codename, f"Unused permission ({row.codename.split('_')[0]})")
        row.save()
    group, user = Group.objects.create(name="all"), User.objects.create_user("ann")
    group.permissions.set(Permission.objects.all())
    user.user_permissions.set(own().filter(codename__in=["view_body", "delete_deadletter"]))
    others = Permission.objects.exclude(pk__in=own())
    kept = {*others.values_list("pk"), *own().filter(codename__in=current).values_list("pk")}

    migrate()

    assert names() == current
    assert set(group.permissions.values_list("pk")) == kept
    assert user.get_all_permissions() == {"django_mqlite.view_body"}


def test_permission_that_the_project_has_named_stays(current):
    ours = dict.fromkeys(["audit", "add_queue", "purge_message"], "Ours")
    Permission.objects.create(codename="audit", content_type=own().first().content_type)
    own().filter(codename__in=ours).update(name="Ours")
    user = User.objects.create_user("ann")
    user.user_permissions.set(own().filter(codename="add_queue"))

    migrate()

    assert names() == current | ours
    assert user.has_perm("django_mqlite.add_queue")


@pytest.mark.parametrize("is_installed", [True, False], ids=["installed", "uninstalled"])
def test_permission_stays_if_a_row_of_the_project_refers_to_it(current, menus, is_installed):
    migrate("menus")
    pk = own().get(codename="view_dedup").pk
    execute(connection, "INSERT INTO menus_menuitem (permission_id) VALUES (%s)", [pk])

    with modify_settings(INSTALLED_APPS={"remove": [] if is_installed else ["menus"]}):
        migrate()

    assert names().keys() == {*current, "view_dedup"}
    assert execute(connection, "SELECT permission_id FROM menus_menuitem") == [(pk,)]


def test_table_in_another_database_does_not_stop_the_migration(current, menus, settings):
    settings.DATABASE_ROUTERS = [Router("menus")]
    migrate("menus")

    migrate()

    assert names() == current


@pytest.mark.parametrize(("elsewhere", "count"), [("django_mqlite", 30), ("auth", 55)])
def test_migration_runs_in_the_database_of_the_permissions(current, settings, elsewhere, count):
    settings.DATABASE_ROUTERS = [Router(elsewhere)]

    migrate("django_mqlite", "0011")  # the router would have later ones recorded, but not run

    assert own().count() == count


def test_migration_works_if_auth_has_no_migrations(current, settings):
    settings.MIGRATION_MODULES = dict.fromkeys(["admin", "auth", "contenttypes"])

    migrate("django_mqlite")

    assert names().keys() >= current.keys()
