"""Admin of subscriptions, with a form that tries a filter on a sample message."""

from collections.abc import Sequence
from typing import Any

from django import forms
from django.contrib import admin
from django.core.exceptions import ImproperlyConfigured, ValidationError
from django.db import OperationalError
from django.db.models import Model
from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from .. import timing
from ..conf import get_settings
from ..exceptions import MqliteError, NameConflict
from ..message import new_message
from ..models import Subscription
from ..topics.filters import EXAMPLE, FilterVariables, check_filter, evaluate
from ..topics.match_counts import match_counts
from ..utils.validation import checked_name
from .base import TRY_BUTTON, BaseAdmin, EditForm, validated
from .formatting import displayable, grouped, preview
from .marks import WARNING, mark
from .messages.forms import PropertiesField
from .navigation import has_rows

SAMPLE_TEXTS = ("subject", "group_id", "correlation_id", "reply_to", "message_id")
SAMPLE_FIELDS = [
    "sample_subject", "sample_properties", "sample_group_id", "sample_correlation_id",
    "sample_reply_to", "sample_message_id", "sample_body",
]  # fmt: skip


class SubscriptionForm(EditForm, forms.ModelForm):  # type: ignore[type-arg]
    """Topic, name and filter, and a sample message to try the filter on."""

    sample_subject = forms.CharField(label=_("subject"), required=False)
    sample_properties = PropertiesField(label=_("properties"), required=False, initial=dict)
    sample_group_id = forms.CharField(label=_("group id"), required=False)
    sample_correlation_id = forms.CharField(label=_("correlation id"), required=False)
    sample_reply_to = forms.CharField(label=_("reply to"), required=False)
    sample_message_id = forms.CharField(label=_("message id"), required=False)
    sample_body = forms.CharField(
        label=_("body"), required=False, widget=forms.Textarea(attrs={"rows": 3}), strip=False
    )

    class Meta:
        widgets = {
            "topic": forms.TextInput,
            "subscription": forms.TextInput,
            "filter": forms.Textarea(attrs={"rows": 3, "class": "vLargeTextField"}),
        }

    matches_sample: bool | None = None
    """The result of the trial; None without a trial or after an invalid sample."""
    trial_result = ""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        if field := self.fields.get("filter"):
            text = gettext("Leave empty for all messages, or enter a condition in CEL, such as:")
            field.help_text = format_html("{} <code>{}</code>", text, EXAMPLE)

    def is_valid(self) -> bool:
        """Return False for a trial, so that nothing is saved."""
        return super().is_valid() and TRY_BUTTON not in self.data

    def clean_topic(self) -> str:
        return validated(checked_name, self.cleaned_data["topic"])

    def clean_subscription(self) -> str:
        return validated(checked_name, self.cleaned_data["subscription"])

    def clean_filter(self) -> str:
        expression: str = self.cleaned_data["filter"].strip()
        try:
            check_filter(expression)
        except (ValueError, ImproperlyConfigured) as error:
            raise ValidationError(str(error)) from error
        return expression

    def clean(self) -> dict[str, Any]:
        values: dict[str, Any] = super().clean() or self.cleaned_data
        if TRY_BUTTON in self.data and not self.errors:
            self._try_filter(values)
        return values

    def _try_filter(self, values: dict[str, Any]) -> None:
        texts: dict[str, Any] = {name: values[f"sample_{name}"] or None for name in SAMPLE_TEXTS}
        try:
            sample = new_message(
                "sample",
                values["sample_body"],
                max_body_bytes=get_settings().max_body_bytes,
                properties=values["sample_properties"],
                **texts,
            )
        except (ValueError, TypeError, MqliteError) as error:
            self.add_error(None, str(error))
            return
        try:
            self.matches_sample = evaluate(
                values["filter"], FilterVariables(sample, timing.now_ms())
            )
        except Exception as error:  # noqa: BLE001 - every error of a filter is shown
            self.matches_sample = False
            text = gettext("The filter fails on this sample, so it does not match: %(error)s")
            self.trial_result = text % {"error": displayable(str(error))}
        else:
            self.trial_result = (
                gettext("The filter matches this sample.")
                if self.matches_sample
                else gettext("The filter does not match this sample.")
            )


def _with_match_counts(subscriptions: list[Any]) -> list[Any]:
    """Set `match_count` of each subscription; it is None without a filter."""
    filters = {subscription.pk: subscription.filter for subscription in subscriptions}
    counts = match_counts(Subscription.objects.database, filters)
    for subscription in subscriptions:
        subscription.match_count = counts.get(subscription.pk)
    return subscriptions


class SubscriptionAdmin(BaseAdmin):
    """Subscriptions can be added and their filters changed.

    They cannot be deleted here, because that deletes the subscription's queue.
    """

    form = SubscriptionForm
    list_display = ("subscription", "topic", "short_filter", "matched", "unmatched")
    ordering = ("topic", "subscription")
    search_fields = ("topic", "subscription")
    change_form_template = "admin/django_mqlite/subscription.html"
    reported_errors = (MqliteError, OperationalError)

    def get_model_perms(self, request: HttpRequest) -> dict[str, bool]:
        """Leave the page out of the sidebar and the index if there is no topic."""
        permissions = super().get_model_perms(request)
        return permissions if any(permissions.values()) and has_rows(request, Subscription) else {}

    def has_add_permission(self, request: HttpRequest) -> bool:
        return self.has_view_permission(request) and self.may(request, "add_subscription")

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return self.has_view_permission(request, obj) and self.may(request, "change_subscription")

    def rows_of(self, request: HttpRequest, ids: Sequence[Any]) -> list[Model]:
        return _with_match_counts(super().rows_of(request, ids))

    def get_object(self, request: HttpRequest, object_id: str, from_field: Any = None) -> Any:
        subscription = super().get_object(request, object_id, from_field)
        return subscription and _with_match_counts([subscription])[0]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[str]:
        return ["topic", "subscription", "matched", "unmatched", "created_at"] if obj else []

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> list[tuple[Any, Any]]:
        names = ["topic", "subscription", "filter"]
        if obj is not None:
            names += ["matched", "unmatched", "created_at"] if obj.match_count else ["created_at"]
        fieldsets: list[tuple[Any, Any]] = [(None, {"fields": names})]
        if self.has_change_permission(request, obj) or (
            obj is None and self.has_add_permission(request)
        ):
            fieldsets.append((_("Sample message to try the filter on"), {"fields": SAMPLE_FIELDS}))
        return fieldsets

    def save_model(
        self, request: HttpRequest, obj: Subscription, form: forms.BaseForm, change: bool
    ) -> None:
        if not change or "filter" in form.changed_data:
            Subscription.objects.subscribe(obj.topic, obj.subscription, filter=obj.filter)

    def field_of(self, error: Exception, form: forms.BaseForm) -> str | None:
        if not isinstance(error, NameConflict):
            return None
        return "subscription" if error.name == form.cleaned_data.get("subscription") else "topic"

    def construct_change_message(
        self, request: HttpRequest, form: forms.BaseForm, formsets: Any, add: bool = False
    ) -> Any:
        """Log the new filter, untranslated."""
        if not add and "filter" not in form.changed_data:
            return []
        return f"Filter: {form.cleaned_data['filter'] or 'all messages'}"

    @admin.display(description=_("filter"))
    def short_filter(self, subscription: Subscription) -> str:
        return preview(subscription.filter) or gettext("all messages")

    @admin.display(description=_("matched publishes"), empty_value="–")
    def matched(self, subscription: Any) -> str | None:
        count = subscription.match_count
        if count and count.matches_nothing:
            return mark(WARNING, 0)
        return grouped(count.matched) if count else None

    @admin.display(description=_("unmatched publishes"), empty_value="–")
    def unmatched(self, subscription: Any) -> str | None:
        count = subscription.match_count
        return grouped(count.unmatched) if count else None
