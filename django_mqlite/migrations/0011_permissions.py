"""Keep only the permissions that the package checks, under their usual names. No table changes."""

from typing import Any

from django.db import migrations, router
from django.db.migrations.state import ProjectState

PERMISSIONS = {
    "accesskey": [
        ("view_accesskey", "Can view access key"),
        ("add_accesskey", "Can add access key"),
        ("revoke_accesskey", "Can revoke access keys"),
    ],
    "deadletter": [("view_deadletter", "Can view failed tasks")],
    "dedup": [],
    "message": [
        ("view_message", "Can view calls"),
        ("view_body", "Can view arguments, results and errors"),
        ("change_message", "Can run now or activate waiting calls"),
        ("delete_message", "Can cancel scheduled calls"),
        ("discard_message", "Can discard calls and cancel runs"),
        ("release_message", "Can release running calls"),
        ("prune_message", "Can prune completed calls"),
        ("enqueue_message", "Can enqueue data and send events"),
        ("redrive_message", "Can retry failed tasks"),
        ("redrive_edited_message", "Can edit and retry failed tasks"),
        ("purge_message", "Can delete failed tasks"),
        ("empty_queue", "Can empty queues"),
    ],
    "metaentry": [],
    "queue": [
        ("view_queue", "Can view the overview and queues"),
        ("change_queue", "Can change the options of queues"),
        ("pause_queue", "Can pause and resume queues"),
    ],
    "receiveattempt": [],
    "schedule": [
        ("view_schedule", "Can view schedules"),
        ("add_schedule", "Can add schedules"),
        ("change_schedule", "Can change schedules"),
        ("delete_schedule", "Can delete schedules"),
        ("pause_schedule", "Can pause and resume schedules"),
        ("run_schedule", "Can run schedules now"),
    ],
    "settlementreceipt": [],
    "subscription": [
        ("view_subscription", "Can view subscription"),
        ("add_subscription", "Can add subscription"),
        ("change_subscription", "Can change subscription"),
    ],
    "task": [
        ("view_task", "Can view statistics"),
        ("run_task", "Can run tasks with any arguments"),
    ],
}


class DeclarePermissions(migrations.RunPython):
    """Change the models' permissions and the stored ones, except those that a project has renamed.

    Its reverse changes no row: after it, `migrate` creates the missing permissions.
    """

    def __init__(self) -> None:
        super().__init__(self.noop, self.noop)

    def describe(self) -> str:
        return "Rename the permissions, and delete those without an effect"

    def state_forwards(self, app_label: str, state: ProjectState) -> None:
        for model, permissions in PERMISSIONS.items():
            declared = {"permissions": permissions} if permissions else {}
            state.alter_model_options(app_label, model, {"default_permissions": (), **declared})

    def database_forwards(
        self, app_label: str, schema_editor: Any, from_state: ProjectState, to_state: ProjectState
    ) -> None:
        # A dependency on auth would require that app. Before its migrations, there are no rows.
        if ("auth", "permission") not in from_state.models:
            return
        from_state.clear_delayed_apps_cache()
        model, alias = from_state.apps.get_model("auth.Permission"), schema_editor.connection.alias
        # RunPython would choose the queue's database, which may not be that of the permissions.
        if not router.allow_migrate_model(alias, model):
            return
        rows, unused = model.objects.using(alias), set()
        own = rows.filter(content_type__app_label=app_label, content_type__model__in=PERMISSIONS)
        for row in own.select_related("content_type"):
            owner = from_state.apps.get_model(app_label, row.content_type.model)._meta
            if row.name in _given_names(owner, row.codename):
                if name := dict(PERMISSIONS[owner.model_name]).get(row.codename):
                    rows.filter(pk=row.pk).update(name=name)
                else:
                    unused.add(row.pk)
        if unused:
            _delete(schema_editor.connection, model, unused)


def _given_names(opts: Any, codename: str) -> set[str]:
    """Return the names that Django or an earlier release has given a permission of the model."""
    for action in opts.default_permissions:
        if codename == f"{action}_{opts.model_name}":
            return {f"Can {action} {opts.verbose_name_raw}", f"Unused permission ({action})"}
    return {name for declared, name in opts.permissions if declared == codename}


def _delete(connection: Any, model: Any, ids: set[int]) -> None:
    """Delete the permissions and their grants, but none that another table refers to.

    delete() would cascade to a project's rows, and query tables that are in another database.
    """
    own, quote = model._meta.db_table, connection.ops.quote_name
    tables = connection.introspection.table_names()
    grants = [
        (relation.field.model._meta.db_table, relation.field.column)
        for relation in model._meta.get_fields(include_hidden=True)
        if relation.one_to_many and relation.field.model._meta.auto_created
    ]
    with connection.cursor() as cursor:
        for table in tables:  # an uninstalled app can leave a table without a model
            for column, target in connection.introspection.get_relations(cursor, table).items():
                if target[1] == own and (table, column) not in grants:
                    cursor.execute(f"SELECT DISTINCT {quote(column)} FROM {quote(table)}")  # noqa: S608
                    ids = ids - {id for (id,) in cursor.fetchall()}
        for table, column in (*grants, (own, "id")):
            for id in ids if table in tables else ():
                cursor.execute(f"DELETE FROM {quote(table)} WHERE {quote(column)} = %s", [id])  # noqa: S608


class Migration(migrations.Migration):
    dependencies = [("django_mqlite", "0010_replicated_ids")]
    operations = [DeclarePermissions()]
