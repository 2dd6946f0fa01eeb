"""The permissions as people see them: their names, and those that forms offer.

The models still declare every permission of earlier releases, under its original name, because
projects look them up in fixtures and migrations. Nothing here changes a codename or a grant.
"""

from functools import partial
from typing import Any

from django.apps import apps
from django.apps.registry import Apps
from django.conf import settings
from django.db import router
from django.forms import BaseForm, BoundField, ModelMultipleChoiceField
from django.utils.translation import override

from ..handlers.vocabulary import has_plain_messages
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

BROKER_TERMS = {
    NAMES["redrive_message"]: "redrive dead letters",
    NAMES["redrive_edited_message"]: "edit and redrive dead letters",
    NAMES["purge_message"]: "purge dead letters",
}
"""The additions to labels in a project with plain messages, whose buttons have these words."""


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


class PermissionsField(ModelMultipleChoiceField):  # type: ignore[type-arg]
    """A choice of permissions without this app's unused ones, unless the project renamed them."""

    def get_bound_field(self, form: BaseForm, field_name: str) -> BoundField:
        """Keep the selected permissions, because saving the form would otherwise revoke them."""
        field = super().get_bound_field(form, field_name)
        if self.queryset is None or self.queryset.query.combinator or self.queryset.query.is_sliced:
            return field  # the project's own choices cannot be filtered
        value, declared = field.value(), _declared_names()
        selected = set(map(str, value if isinstance(value, list) else [value]))
        unused = self.queryset.filter(
            content_type__app_label=APP_LABEL, codename__in=declared.keys() - NAMES
        )
        if hidden := [
            row.pk
            for row in unused
            if row.name in (*declared[row.codename], _name_of(row.codename))
            and str(self.prepare_value(row)) not in selected
        ]:
            self.queryset = self.queryset.exclude(pk__in=hidden)
        return field

    def label_from_instance(self, obj: Any) -> str:
        label, terms = super().label_from_instance(obj), BROKER_TERMS.get(obj.name)
        return f"{label} ({terms})" if terms and has_plain_messages() else label


def adapt_permission_forms() -> None:
    """Make PermissionsField the default in the model forms of groups and users."""
    try:
        permission = apps.get_model("auth.Permission")
        holders = apps.get_model("auth.Group"), apps.get_model(settings.AUTH_USER_MODEL)
    except LookupError:
        return
    for model in holders:
        for field in model._meta.many_to_many:
            if field.remote_field.model is permission:
                field.formfield = partial(field.formfield, form_class=PermissionsField)  # type: ignore[method-assign]
