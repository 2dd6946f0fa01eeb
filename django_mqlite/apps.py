"""The app config: registers checks, log receivers, and the steps before and after migrate."""

from collections.abc import Sequence
from typing import Any

from django.apps import AppConfig
from django.core.management.base import CommandError
from django.db import connections, router
from django.db.backends.signals import connection_created
from django.db.migrations import Migration
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.db.models.signals import post_migrate, pre_migrate, pre_save
from django.utils.translation import gettext_lazy as _

from .extensions import optional_apps, register_extension
from .extensions.mail import register_mail
from .extensions.tasks import imported_backends
from .logs import enable_loggers, escape_tracebacks
from .monitoring.extension import MonitoringExtension
from .queue.delivery.failure_logs import connect_logging
from .queue.upkeep.copies import note_loaded_row, record_first_fingerprint
from .queue.upkeep.loaddata import keep_ids, reserve_original_id
from .queue.workers import running_workers
from .schedules.extension import SchedulesExtension
from .sqlite3.introspection import adapt_introspection
from .sqlite3.project import prepare_databases, watch_files
from .store import VENDORS
from .topics.match_counts import TopicsExtension
from .transactions.ids import advance_ids
from .transactions.pools import track_cursors
from .transactions.schema_check import (
    migrating,
    needs_migration,
    package_migrations,
    start_migrating,
    upgrade_if_migrating,
)


class MqliteConfig(AppConfig):
    name = "django_mqlite"
    verbose_name = _("Message queue")
    default_auto_field = "django.db.models.BigAutoField"

    def ready(self) -> None:
        # Importing the checks registers them.
        from .checks import registry  # noqa: F401, PLC0415
        from .models import Dedup, Message, MetaEntry  # noqa: PLC0415

        connect_logging()
        enable_loggers()
        escape_tracebacks()
        imported_backends()  # this package's backend registers its extension
        register_mail()
        for feature in (MonitoringExtension, SchedulesExtension, TopicsExtension):
            register_extension(feature())
        connection_created.connect(track_cursors)
        connection_created.connect(adapt_introspection)
        connection_created.connect(watch_files)
        prepare_databases()
        pre_save.connect(keep_ids, sender=Message)
        for model in (Message, MetaEntry):
            pre_save.connect(note_loaded_row, sender=model)
        pre_save.connect(reserve_original_id, sender=Dedup)
        pre_migrate.connect(create_schema_without_migrations, sender=self)
        pre_migrate.connect(prepare_upgrade, sender=self)
        pre_migrate.connect(begin_migrating, sender=self)
        post_migrate.connect(end_migrating, sender=self)
        # flush sends post_migrate as well, so tests that truncate keep their queues.
        post_migrate.connect(sync_queues, sender=self)
        post_migrate.connect(check_fingerprint_and_ids, sender=self)


def create_schema_without_migrations(*, using: str, **_: Any) -> None:
    """Create the tables if the project has turned migrations off, for example in its tests.

    Django would create them from the models, without defaults, triggers and partial indexes.
    """
    state = ProjectState()
    first_tables = {label: next(iter(app.tables)) for label, app in optional_apps().items()}
    for label, table in {MqliteConfig.name: "mqlite_queues", **first_tables}.items():
        if not _has_migrations(label) and _needs_table(using, table):
            if label in optional_apps() and _needs_table(using, "mqlite_queues"):
                raise CommandError(
                    f"MIGRATION_MODULES turns off the migrations of {label!r}, but not those of "
                    f"{MqliteConfig.name!r}, whose tables it needs first: turn off both or neither."
                )
            with connections[using].schema_editor() as editor:
                for migration in package_migrations(label):
                    state = migration.apply(state, editor)


def _has_migrations(label: str) -> bool:
    module, _is_explicit = MigrationLoader.migrations_module(label)
    return module is not None


def _needs_table(using: str, table: str) -> bool:
    from .models import Queue  # noqa: PLC0415 - the registry is ready only now

    connection = connections[using]
    if connection.vendor not in VENDORS or not router.allow_migrate_model(using, Queue):
        return False
    return table not in connection.introspection.table_names()


def prepare_upgrade(
    *, using: str, plan: Sequence[tuple[Migration, bool]] = (), verbosity: int, **options: Any
) -> None:
    """Refuse to upgrade a file of format 1 while its workers run; pass on the stream for progress.

    The code of that release fails on parts of the new tables.
    """
    from .migrations._0002_format_1 import UpgradeFormat1, is_format_1  # noqa: PLC0415 - slow

    operations = (operation for migration, _ in plan for operation in migration.operations)
    upgrade = next((step for step in operations if isinstance(step, UpgradeFormat1)), None)
    if upgrade is None or not is_format_1(connections[using]):
        return
    upgrade.stdout = options.get("stdout") if verbosity else None
    if running := [worker.worker for worker in running_workers(using)]:
        raise CommandError(
            f"Workers of the earlier release of django-mqlite still use database {using!r}: "
            f"{', '.join(running)}. Stop them, then run `manage.py migrate` again; nothing was "
            "changed. A worker that was killed in another container counts as stopped after a "
            "minute."
        )


def begin_migrating(*, using: str, **_: Any) -> None:
    """Record that the project's migrations may call operations before the package's have run."""
    start_migrating(connections[using])
    if not _has_migrations(MqliteConfig.name):  # nothing else would upgrade existing tables
        upgrade_if_migrating()


def end_migrating(*, using: str, **_: Any) -> None:
    """Undo begin_migrating()."""
    migrating.discard(connections[using])


def sync_queues(*, using: str, verbosity: int = 0, **options: Any) -> None:
    """Store the queues that settings declare, if the database has their current table.

    Print those whose options change, because the `migrate` of older code changes them back.
    """
    from .models import Queue  # noqa: PLC0415 - the registry is ready only now

    if not _has_current_tables(using):
        return
    queues = Queue.objects.db_manager(using)
    existing = set(queues.values_list("name", flat=True))
    changed = [name for name in queues.sync() if name in existing]
    if changed and verbosity and (stdout := options.get("stdout")):
        stdout.write(f"  Changed the options of these queues: {', '.join(changed)}\n")


def check_fingerprint_and_ids(*, using: str, **options: Any) -> None:
    """Record the fingerprint of a database that has none, and advance a sequence that is behind."""
    if "plan" in options and _has_current_tables(using):  # flush has no plan
        record_first_fingerprint(using)
        advance_ids(connections[using])


def _has_current_tables(using: str) -> bool:
    connection = connections[using]
    has_tables = "mqlite_queues" in connection.introspection.table_names()
    return has_tables and not needs_migration(connection)
