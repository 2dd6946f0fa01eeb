"""The names of the permissions, as people see them.

The models still declare every permission of earlier releases, under its original name, because
projects look them up in fixtures and migrations. Nothing here changes a codename or a grant.
"""

from django.apps import apps
from django.apps.registry import Apps
from django.db import router
from django.utils.translation import override

from ..routers import APP_LABEL

NAMES = {
    "view_queue": "Can view the overview and queues",
    "change_queue": "Can change the options of queues",
    "pause_queue": "Can pause and resume queues",
    "empty_queue": "Can empty queues",
    "view_message": "Can view calls",
    "view_body": "Can view arguments, results and errors",
    "change_message": "Can run now or activate waiting calls",
    "delete_message": "Can cancel scheduled calls",
    "discard_message": "Can discard calls and cancel runs",
    "release_message": "Can release running calls",
    "prune_message": "Can prune completed calls",
    "enqueue_message": "Can enqueue data and send events",
    "view_deadletter": "Can view failed tasks",
    "redrive_message": "Can retry failed tasks",
    "redrive_edited_message": "Can edit and retry failed tasks",
    "purge_message": "Can delete failed tasks",
    "view_task": "Can view statistics",
    "run_task": "Can run tasks with any arguments",
    "view_schedule": "Can view schedules",
    "add_schedule": "Can add schedules",
    "change_schedule": "Can change schedules",
    "delete_schedule": "Can delete schedules",
    "pause_schedule": "Can pause and resume schedules",
    "run_schedule": "Can run schedules now",
    "view_subscription": "Can view subscription",
    "add_subscription": "Can add subscription",
    "change_subscription": "Can change subscription",
    "view_accesskey": "Can view access key",
    "add_accesskey": "Can add access key",
    "revoke_accesskey": "Can revoke access keys",
}
"""The permissions that the package checks. Like Django's, their names are not translated."""


def _name_of(codename: str) -> str:
    return NAMES.get(codename) or f"Unused permission ({codename.partition('_')[0]})"


def _declared_names() -> dict[str, set[str]]:
    """Return the names with which Django creates each permission, by codename.

    `migrate` uses the model's name in Meta, and `flush` the one that the app has given it.
    """
    names = {}
    for model in apps.get_app_config(APP_LABEL).get_models():
        opts = model._meta
        with override(None):
            declared = str(opts.original_attrs.get("verbose_name", opts.verbose_name))
        for action in opts.default_permissions:
            nouns = declared, opts.verbose_name_raw
            names[f"{action}_{opts.model_name}"] = {f"Can {action} {noun}" for noun in nouns}
        names.update({codename: {name} for codename, name in opts.permissions})
    return names


def rename_permissions(registry: Apps, using: str) -> None:
    """Store the names of the permissions, except those that the project has renamed."""
    try:
        model = registry.get_model("auth", "Permission")
    except LookupError:  # not installed, or not migrated yet
        return
    if not router.allow_migrate_model(using, model):
        return
    declared, permissions = _declared_names(), model.objects.using(using)
    outdated = [
        row
        for row in permissions.filter(content_type__app_label=APP_LABEL)
        if row.name in declared.get(row.codename, set()) - {_name_of(row.codename)}
    ]
    for row in outdated:
        row.name = _name_of(row.codename)
    permissions.bulk_update(outdated, ["name"])
