"""The manual's procedures leave the rows of a project with a history as they were."""

import re
import subprocess
from dataclasses import replace

import pytest
from django.db import connection

from example_project.postgresql import find_binaries
from tests.support import postgresql
from tests.support.pages import block_of, calls_of, python_block
from tests.support.quick_start import new_project

pytestmark = [
    pytest.mark.rule("11.9"),
    pytest.mark.any_database,
    pytest.mark.usefixtures("subprocesses"),
]

ON_POSTGRESQL = connection.vendor == "postgresql"
MODELS = """

class Product(models.Model):
    price = models.IntegerField()
    sold = models.IntegerField(default=0)
    changed_at = models.DateTimeField(auto_now=True)
    orders = models.ManyToManyField(Order)


class Book(Product):
    details = models.JSONField()

    class Meta:
        ordering = ["chapter__id"]  # the join repeats a book


class Chapter(models.Model):
    book = models.ForeignKey(Book, models.CASCADE)

    class Meta:
        order_with_respect_to = "book"


class Note(models.Model):
    about = models.ForeignKey("contenttypes.ContentType", models.CASCADE)


def on_order(instance, **_):
    from .tasks import confirm

    Product.objects.update(sold=models.F("sold") + 1)
    confirm.enqueue(instance.pk)


models.signals.post_save.connect(on_order, Order)
"""
PRICES_IN_CENTS = """
from django.db import migrations, models


def to_cents(apps, schema_editor):
    apps.get_model("shop", "Product").objects.update(price=models.F("price") * 100)


def add_sample(apps, schema_editor):
    from shop.tasks import count_orders

    apps.get_model("shop", "Product").objects.create(price=0)
    count_orders.enqueue()


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial"), ("django_mqlite", "0001_initial")]
    operations = [migrations.RunPython(to_cents), migrations.RunPython(add_sample)]
"""
NEXT_RELEASE = """
from django.db import migrations, models


def add_fee(amount):
    price = models.F("price") + amount
    return lambda apps, _: apps.get_model("shop", "Product").objects.update(price=price)


class Migration(migrations.Migration):
    dependencies = [("shop", "0002_cents")]
    operations = [migrations.RunPython(add_fee(50), add_fee(-50))]
"""
YEARS_OF_USE = """
from django.core.management import call_command
from django_mqlite.testing import drain

call_command("migrate")
drain()
Product.objects.all().delete()
book = Book.objects.create(price=499, details={"title": " Émile "})
book.set_chapter_order([Chapter.objects.create(book=book).pk for _ in "abc"][::-1])
book.orders.add(Order.objects.create(customer="Ada"))
Note.objects.create(about=ContentType.objects.create(app_label="removed", model="coupon"))
Group.objects.create(name="staff").permissions.add(Permission.objects.get(codename="view_book"))
"""
ROWS = """
from django.apps import apps

own = apps.get_models(include_auto_created=True)
own = [m for m in own if m._meta.app_label == "shop" or m._meta.model_name.startswith("group")]
rows = [list(model.objects.order_by("pk").values()) for model in own]
print(rows, [note.about.model for note in Note.objects.all()], Permission.objects.get(group=1))
"""
WITH_APPS = 'INSTALLED_APPS += ["django_mqlite.workflows"]\n'


def rows(walk):
    return walk.evaluate(ROWS)


def work(walk):
    """Run a worker; return the customers that it has thanked."""
    return re.findall(r"Thank you, (\w+)!", walk.manage("runworker", "--burst"))


def edit(walk, path, old, new=""):
    file = walk.directory / path
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def follow(walk, page, containing, **changes):
    """Type the commands of a block, except those of systemd and Litestream; answer "yes"."""
    block = block_of(page, "console", containing)
    commands = [call.command for call in calls_of(block)]
    text = "".join(f"$ echo yes | {c}\n" for c in commands if not re.match("systemctl|litest", c))
    for old, new in changes.items():
        text = text.replace(old, new)
    walk.follow(replace(block, text=text))


def add_history(walk):
    walk.append("shop/models.py", MODELS)
    walk.manage("makemigrations", "shop")
    walk.append("shop/migrations/0002_cents.py", PRICES_IN_CENTS)
    walk.evaluate(f"from shop.models import *\n{YEARS_OF_USE}")
    return walk


@pytest.fixture
def shop(tmp_path):
    """A project with rows, data migrations, a receiver that enqueues, and a waiting task."""
    with new_project(tmp_path, WITH_APPS, on_postgresql=ON_POSTGRESQL) as walk:
        yield add_history(walk)


def test_second_database_runs_no_data_migration_again(shop):
    before = rows(shop)
    assert work(shop) == ["Ada"]
    shop.append("shop/settings.py", python_block("sqlite.md", "MqliteOnlyRouter"))

    follow(shop, "sqlite.md", "migrate --database queue")
    output = shop.manage("migrate")

    assert rows(shop) == before
    assert "mqlite.W057" not in output
    shop.evaluate("print(Order.objects.create(customer='Alan'))")
    assert work(shop) == ["Alan"]


AT_RUN_TIME = """
from django_mqlite.models import Queue, Schedule
from shop.tasks import confirm

Schedule.objects.create_schedule("created", every="999d", task=confirm, args=[1], overlap="skip")
Schedule.objects.run_now("created")
Schedule.objects.pause("declared")
Queue.objects.create_queue("exports").pause()
print("done")
"""
TICKING = (
    "MQLITE['SCHEDULES'] = {'declared': {'every': 1, 'task': 'shop.tasks.confirm', 'args': [1]}}\n"
)
UNRELATED = """
from django_mqlite import enqueue

print([enqueue("exports", None) for _ in range(50)])  # none may get the id of the last tick
"""
PAUSES = """
from django_mqlite.models import Queue, Schedule

schedules = [(status.name, status.paused) for status in Schedule.objects.statuses(limit=2)]
print(schedules, Queue.objects.get(name="exports").paused)
"""


def test_second_database_keeps_the_schedules_and_pauses(shop):
    shop.append("shop/settings.py", TICKING)
    shop.evaluate(AT_RUN_TIME)
    assert work(shop) == ["Ada", "Ada"]

    follow(shop, "sqlite.md", "dumpdata")
    shop.append("shop/settings.py", python_block("sqlite.md", "MqliteOnlyRouter"))
    follow(shop, "sqlite.md", "migrate --database queue")
    assert "created" in shop.manage("mqlite", "schedules", "--database", "default")
    follow(shop, "sqlite.md", "loaddata")

    assert work(shop) == []
    assert shop.evaluate(PAUSES) == "[('created', False), ('declared', True)] True"
    shop.evaluate(UNRELATED)
    shop.manage("mqlite", "schedules", "created", "run")
    assert work(shop) == ["Ada"]


MIGRATE_QUEUE = """
from django.core.management import CommandError, call_command

try:
    call_command("migrate", database="queue", verbosity=0)  # this skips the system checks
except CommandError as error:
    print(error)
"""


@pytest.mark.sqlite_only("one database is enough for a check")
def test_migrate_refuses_to_run_data_migrations_again(shop):
    before = rows(shop)
    settings = python_block("sqlite.md", "MqliteOnlyRouter").replace("Only", "")
    shop.append("shop/settings.py", settings)

    assert "Nothing was migrated" in shop.evaluate(MIGRATE_QUEUE)
    shop.manage("migrate", "django_mqlite", "--database", "queue")
    assert rows(shop) == before

    shop.append("shop/settings.py", "SILENCED_SYSTEM_CHECKS = ['mqlite.W057']\n")
    shop.manage("migrate", "--database", "queue")
    assert shop.evaluate("print(Book.objects.get().price)") == "49900"


@pytest.mark.postgresql_only("the target of a move is PostgreSQL")
@pytest.mark.parametrize("alias", ["sqlite", pytest.param("queue", marks=pytest.mark.exhaustive)])
def test_move_copies_every_row_and_leaves_the_file_alone(tmp_path, alias):
    on_sqlite = """
SERVER = DATABASES["default"]
DATABASES["default"] = {"ENGINE": "django_mqlite.sqlite3", "NAME": BASE_DIR / "db.sqlite3"}
"""
    script = python_block("postgresql.md", "move_rows.py")
    with new_project(tmp_path, WITH_APPS, on_postgresql=True) as walk:
        walk.append("shop/settings.py", on_sqlite)
        add_history(walk)
        if alias == "queue":
            walk.append("shop/settings.py", python_block("sqlite.md", "MqliteOnlyRouter"))
            follow(walk, "sqlite.md", "migrate --database queue")
            walk.evaluate("from shop.tasks import confirm; print(confirm.enqueue(1))")
        before = rows(walk)

        follow(walk, "postgresql.md", "before-move")
        walk.evaluate("print(Order.objects.update(customer='A' * 101))")  # only SQLite allows it
        walk.append(
            "shop/settings.py",
            'DATABASES |= {"sqlite": DATABASES["default"], "default": SERVER}\n'
            'DATABASE_ROUTERS = []\nMQLITE.pop("DATABASE", None)\n',
        )
        walk.append("move_rows.py", script.replace("--from=sqlite", f"--from={alias}"))
        with pytest.raises(AssertionError, match="value too long") as refusal:
            follow(walk, "postgresql.md", "import move_rows")
        assert "Copying shop.Order\nCannot copy the row with the key 1\n" in str(refusal.value)
        walk.evaluate("print(Order.objects.using('sqlite').update(customer='Ada'))")
        file = (tmp_path / "db.sqlite3").read_bytes()
        follow(walk, "postgresql.md", "import move_rows")
        walk.append("shop/settings.py", 'DATABASES = {"default": SERVER}\n')

        assert rows(walk) == before
        assert (tmp_path / "db.sqlite3").read_bytes() == file
        assert not (tmp_path / "move_rows.py").exists()
        walk.manage("mqlite", "doctor")
        assert walk.evaluate("print(Order.objects.create(customer='Alan').pk)") == "2"
        assert work(walk) == ["Ada", "Alan"]


@pytest.fixture
def restore(shop):
    """Make a backup now; return a function that restores it."""
    if not ON_POSTGRESQL:
        follow(shop, "sqlite.md", "mqlite backup", **{"/var/backups/shop": "restored"})
        yield lambda: follow(shop, "sqlite.md", "mv restored.sqlite3")
        return
    name = shop.evaluate("from django.db import connection as c; print(c.settings_dict['NAME'])")

    def run(containing):
        for call in calls_of(block_of("postgresql.md", "console", containing)):
            program, *words = [name if word == "shop" else word for word in call.command.split()]
            environment = {"PGHOST": postgresql.socket_directory(), "PGUSER": "mqlite"}
            command = [find_binaries() / program, *words]
            subprocess.check_call(command, cwd=shop.directory, env=environment)

    def load():
        run("pg_restore")
        shop.append("shop/settings.py", "DATABASES['default']['NAME'] = 'shop_restored'\n")

    run("pg_dump")
    yield load
    postgresql.drop_database("shop_restored")


def test_restore_brings_back_the_rows_and_their_tasks(shop, restore):
    before = rows(shop)
    # A process that dies leaves its commit in SQLite's WAL.
    shop.manage("shell", "-c", "import os; Order.objects.create(customer='Alan'); os._exit(0)")

    restore()

    assert rows(shop) == before
    assert work(shop) == ["Ada"]


def test_staging_keeps_the_rows_and_runs_none_of_their_tasks(shop, restore):
    before = rows(shop)
    shop.append("shop/settings.py", "SECRET_KEY = 'of staging'\n")

    restore()
    follow(shop, "staging.md", "clear-copy", **{"clear-copy": "clear-copy --force --yes"})

    assert work(shop) == []
    assert rows(shop) == before


def test_rollback_keeps_the_rows_and_their_tasks(shop):
    before, declaration = rows(shop), "MQLITE['QUEUES'] |= {'mail': {'rate': '1/d'}, 'new': {}}\n"
    shop.append("shop/migrations/0003_fee.py", NEXT_RELEASE)
    shop.append("shop/settings.py", declaration)
    shop.manage("migrate")
    assert rows(shop) != before

    shop.manage("migrate", "shop", "0002")
    (shop.directory / "shop/migrations/0003_fee.py").unlink()
    edit(shop, "shop/settings.py", declaration)
    shop.manage("migrate")

    assert rows(shop) == before
    assert work(shop) == ["Ada"]


def test_uninstalling_keeps_the_rows(shop):
    before = rows(shop)
    assert work(shop) == ["Ada"]
    assert "shop.0002_cents" in shop.manage("migrate", "django_mqlite", "zero", "--plan")
    edit(shop, "shop/migrations/0002_cents.py", ', ("django_mqlite", "0001_initial")')

    follow(shop, "installation.md", "zero\n")
    (shop.directory / "shop/tasks.py").unlink()
    edit(shop, "shop/settings.py", WITH_APPS)
    edit(shop, "shop/settings.py", ', "django_mqlite"]', "]")
    edit(shop, "shop/settings.py", "django_mqlite.sqlite3", "django.db.backends.sqlite3")
    shop.append("shop/settings.py", "del TASKS, MQLITE\n")
    follow(shop, "installation.md", "pip uninstall", **{"python -m pip uninstall": "true"})

    assert rows(shop) == before
    left = "print(Permission.objects.filter(content_type__app_label__contains='mqlite').count())"
    assert shop.evaluate(left) == "0"
