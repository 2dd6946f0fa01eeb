"""Admin of access keys: the list, a form that creates one and shows its secret, and revoking."""

import re
from datetime import timedelta
from typing import Any

from django import forms
from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.models import CHANGE
from django.core.exceptions import ValidationError
from django.db import OperationalError
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse
from django.urls import get_resolver, get_urlconf
from django.utils.html import format_html_join
from django.utils.translation import gettext, ngettext
from django.utils.translation import gettext_lazy as _
from django.views.decorators.debug import sensitive_variables

from ..access_keys.keys import checked_patterns, create_key
from ..exceptions import MqliteError
from ..handlers.vocabulary import has_tokens, routes_to
from ..models import AccessKey
from ..transactions import write_transaction
from ..types import RIGHTS, Right, patterns_of
from ..utils.validation import checked_name
from .base import BaseAdmin, log, nothing_changed, validated
from .marks import FINE, IDLE, mark
from .messages.action_feedback import is_confirmed
from .navigation import has_rows
from .submissions import submission_of

STATUSES = {"valid": _("valid"), "expired": _("expired"), "revoked": _("revoked")}
MAX_DAYS = 36_500

VIEWS_WITH_KEYS = ("django_mqlite.http.views.", "django_mqlite.http.metrics.")
"""The modules of the views that accept access keys: the broker and the metrics."""


class PatternsField(forms.CharField):
    """Names or patterns of queues or tasks, separated by commas or spaces."""

    def __init__(self, right: Right, **options: Any) -> None:
        self.right = right
        super().__init__(required=False, **options)

    def clean(self, value: Any) -> list[str]:
        patterns = [pattern for pattern in re.split(r"[\s,]+", super().clean(value)) if pattern]
        return validated(checked_patterns, patterns, self.right)


class AccessKeyForm(forms.ModelForm):  # type: ignore[type-arg]
    """The name, the rights and the lifetime of a new access key."""

    send = PatternsField(
        "send",
        label=_("Send"),
        help_text=_('Names of queues and topics, such as "orders* emails"; * allows all.'),
    )
    listen = PatternsField(
        "listen",
        label=_("Listen"),
        help_text=_("Receive work from these queues, and report its outcome."),
    )
    manage = PatternsField(
        "manage",
        label=_("Manage"),
        help_text=_("Configure these queues, and retry or delete their failed work."),
    )
    tasks = PatternsField(
        "tasks",
        label=_("Send tasks"),
        help_text=_(
            "Together with Send: run any task of these queues in a worker. Together with Listen: "
            "read their tasks and mail."
        ),
    )
    monitor = PatternsField(
        "monitor",
        label=_("Monitor"),
        help_text=_("Read the counts of these queues; * also allows the metrics."),
    )
    call = PatternsField(
        "call",
        label=_("Call tasks"),
        help_text=_('Call these tasks and read their results, such as "shop.tasks.*".'),
    )
    days = forms.IntegerField(
        label=_("Valid for (days)"),
        required=False,
        min_value=1,
        max_value=MAX_DAYS,
        help_text=_("Leave empty for a key that does not expire."),
    )

    class Meta:
        widgets = {"name": forms.TextInput}

    def clean_name(self) -> str:
        return validated(checked_name, self.cleaned_data["name"], "access key")

    def clean(self) -> dict[str, Any]:
        values: dict[str, Any] = super().clean() or self.cleaned_data
        if not self.errors and not any(values[right] for right in RIGHTS):
            raise ValidationError(_("A key needs at least one right."))
        return values


def _are_keys_in_use(request: HttpRequest) -> bool:
    """Return whether anything accepts access keys. `runbroker` needs a token or a key to start."""
    has_view = routes_to(get_resolver(get_urlconf()), VIEWS_WITH_KEYS)
    return has_view or has_tokens() or has_rows(request, AccessKey)


class AccessKeyAdmin(BaseAdmin):
    """Access keys are created and revoked here; what they may do cannot be changed."""

    form = AccessKeyForm
    list_display = (
        "name",
        "rights_shown",
        "status_shown",
        "created_at",
        "expires_at",
        "last_used_at",
    )
    ordering = ("name",)
    search_fields = ("name",)
    actions = ("revoke",)
    change_form_template = "admin/django_mqlite/change_form.html"
    reported_errors = (MqliteError, OperationalError)

    @admin.display(description=_("rights"))
    def rights_shown(self, key: AccessKey) -> str:
        """Return a line for each right, because a column for each leaves no room for the names."""
        lines = (
            (AccessKeyForm.base_fields[right].label, ", ".join(patterns))
            for right in RIGHTS
            if (patterns := patterns_of(key.rights, right))
        )
        return format_html_join("", "<div><b>{}:</b> {}</div>", lines)

    @admin.display(description=_("status"))
    def status_shown(self, key: AccessKey) -> str:
        return mark(FINE if key.status == "valid" else IDLE, STATUSES[key.status])

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Leave the page out of the sidebar and the index if nothing uses access keys."""
        permissions = super().get_model_perms(request)
        return permissions if any(permissions.values()) and _are_keys_in_use(request) else {}

    def has_add_permission(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request) and self.may(request, "add_accesskey")

    def has_revoke_permission(self, request: HttpRequest, obj: AccessKey | None = None) -> bool:
        return self.has_view_permission(request, obj) and self.may(request, "revoke_accesskey")

    def get_fieldsets(
        self, request: HttpRequest, obj: AccessKey | None = None
    ) -> list[tuple[Any, Any]]:
        if obj is None:
            return [(None, {"fields": ("name", *RIGHTS, "days")})]
        return [(None, {"fields": (*self.list_display, "revoked_at")})]

    def get_readonly_fields(self, request: HttpRequest, obj: AccessKey | None = None) -> list[str]:
        return [] if obj is None else [*self.list_display, "revoked_at"]

    @sensitive_variables()
    def save_model(
        self, request: HttpRequest, obj: Any, form: forms.BaseForm, change: bool
    ) -> None:
        values = form.cleaned_data
        lifetime = timedelta(days=values["days"]) if values["days"] else None
        keys, rights = AccessKey.objects, [values[right] for right in RIGHTS]
        secret = submission_of(request).secret
        create_key(keys.using(keys.database), obj.name, rights, lifetime, secret)

    def response_add(self, request: HttpRequest, obj: Any, *args: Any) -> HttpResponse:
        """Show the secret in the answer to the POST, because a message would store it."""
        title = gettext("Access key %(name)s") % {"name": obj.name}
        return self.render(request, "access_key_secret", title=title, is_result=True)

    def construct_change_message(
        self, request: HttpRequest, form: forms.BaseForm, formsets: Any, add: bool = False
    ) -> Any:
        """Log the rights of the key, untranslated."""
        values = form.cleaned_data
        return "; ".join(f"{right}: {', '.join(values[right])}" for right in RIGHTS)

    @admin.action(description=_("Revoke selected access keys"), permissions=["revoke"])
    def revoke(self, request: HttpRequest, queryset: QuerySet[AccessKey]) -> HttpResponse | None:
        keys = [k for k in queryset if not k.revoked_at and self.has_revoke_permission(request, k)]
        if keys and not is_confirmed(request):
            return self._confirmation(request, [key.name for key in keys])
        try:
            with write_transaction(AccessKey.objects.database):
                revoked = [key for key in keys if key.revoke()]
                log(request, revoked, CHANGE, "Revoked.")
        except (MqliteError, OperationalError) as error:
            self.message_user(request, nothing_changed(error), messages.ERROR)
            return None
        text = ngettext(
            "%(count)d access key revoked.", "%(count)d access keys revoked.", len(revoked)
        )
        level = messages.SUCCESS if revoked else messages.WARNING
        self.message_user(request, text % {"count": len(revoked)}, level)
        return None

    def _confirmation(self, request: HttpRequest, names: list[str]) -> HttpResponse:
        question = ngettext(
            "Revoke %(count)d access key? Programs that use it lose access. This is permanent.",
            "Revoke %(count)d access keys? Programs that use them lose access. This is permanent.",
            len(names),
        )
        selected = [(ACTION_CHECKBOX_NAME, name) for name in names]
        return self.render(
            request,
            "confirm",
            title=_("Revoke"),
            question=question % {"count": len(names)},
            subject=", ".join(names),
            button=_("Revoke"),
            is_deletion=True,
            hidden=[("confirmed", "yes"), ("action", "revoke"), *selected],
            back=request.get_full_path(),
        )
