"""The forms that pause a queue, a key or a group, and that set the own limits of a key."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils.translation import gettext_lazy as _

from ...conf import KEY_OPTIONS
from ...limits import KeyLimits
from ...limits.pauses import MAX_REASON
from ...limits.rates import MAX_COST
from ...operations.reschedule import read_run_after, require_future
from ...tenants.names import separates_names
from ...utils.validation import MAX_INTEGER
from ..base import EditForm
from .form import RateField
from .key_names import KeyNames

SUFFIX_HELP = _("The name of a tenant's key or group has a suffix, as on the page of the queue.")
DEFAULT_HELP = _("Leave empty to use the default of the queue: %(default)s.")
KEEP_HELP = _("Leave empty to keep the limit of the key. The default is: %(default)s.")


class NameForm(forms.Form):
    """A form that names a limit key or a group; the cleaned `name` is the stored one."""

    name = forms.CharField(label=_("Limit key"))
    tenant = forms.CharField(
        label=_("Tenant"),
        required=False,
        help_text=_("The name of its schema; leave empty for the public schema."),
    )

    def __init__(self, data: Any, *, name: str, **initial: Any) -> None:
        """`name` is a stored name that the user cannot change, or ""."""
        self.names = KeyNames()
        plain, tenant = self.names.split(name)
        super().__init__(data, initial={"name": plain, "tenant": tenant, **initial})
        self.fields["name"].disabled = self.fields["tenant"].disabled = bool(name)
        self.fields["name"].strip = not name  # type: ignore[attr-defined]
        if not self.names.has_schemas:
            del self.fields["tenant"]
            self.fields["name"].help_text = SUFFIX_HELP if separates_names() and not name else ""

    def clean(self) -> None:
        cleaned = self.cleaned_data
        try:
            if cleaned.get("name"):
                cleaned["name"] = self.names.stored(cleaned["name"], cleaned.get("tenant", ""))
        except LookupError:
            self.add_error("tenant", _("No tenant has this schema."))


class PauseForm(NameForm):
    SCOPES = (("queue", _("The whole queue")), ("key", _("A limit key")), ("group", _("A group")))

    scope = forms.ChoiceField(label=_("Applies to"), choices=SCOPES)
    name = forms.CharField(label=_("Key or group"), required=False)
    until = forms.CharField(
        label=_("Until"),
        required=False,
        help_text=_(
            "A duration such as 1h30m, or a time such as 2030-01-31 09:00; leave empty for no end."
        ),
    )
    reason = forms.CharField(
        label=_("Reason"),
        required=False,
        max_length=MAX_REASON,
        help_text=_("A note for other operators."),
    )

    field_order = ("scope", "name", "tenant", "until", "reason")

    def __init__(self, data: Any, query: Mapping[str, str]) -> None:
        """The `query` of the page may name a key or a group."""
        scope = next((scope for scope in ("key", "group") if query.get(scope)), None)
        super().__init__(data, name=query[scope] if scope else "", scope=scope or "queue")
        self.fields["scope"].disabled = scope is not None

    def clean_until(self) -> datetime | float | None:
        if not (text := self.cleaned_data["until"]):
            return None
        try:
            until = read_run_after(text)
        except ValueError as error:
            raise ValidationError(self.fields["until"].help_text) from error
        try:
            require_future(until)
        except ValueError as error:
            raise ValidationError(_("This time is in the past.")) from error
        return until

    def clean(self) -> None:
        cleaned = self.cleaned_data
        if cleaned.get("scope") == "queue" and cleaned.get("tenant"):
            self.add_error("tenant", _("A pause of the whole queue applies to all tenants."))
        elif cleaned.get("scope") == "queue" and cleaned.get("name"):
            self.add_error("scope", _("Choose a key or a group, or leave its name empty."))
        elif cleaned.get("scope") in ("key", "group") and cleaned.get("name") == "":
            self.add_error("name", self.fields["name"].error_messages["required"])
        super().clean()

    @property
    def names_of_scope(self) -> tuple[str | None, str | None]:
        """The stored key and the stored group, of which at most one is not None."""
        scope, name = self.cleaned_data["scope"], self.cleaned_data["name"]
        return name if scope == "key" else None, name if scope == "group" else None


class KeyLimitsForm(EditForm, NameForm):
    """The own limits of a key. Only the changed fields are saved."""

    max_in_flight = forms.IntegerField(
        label=_("Maximum in flight"), required=False, min_value=1, max_value=MAX_INTEGER
    )
    rate = RateField(label=_("Rate"))
    cost_rate = RateField(label=_("Cost rate"), maximum=MAX_COST)
    restore = forms.BooleanField(
        label=_("Restore the defaults"),
        required=False,
        help_text=_("Remove all own limits of this key."),
    )

    def __init__(self, data: Any, *, key: str, own: KeyLimits, defaults: KeyLimits) -> None:
        super().__init__(data, name=key, **_options_of(own))
        help_text = DEFAULT_HELP if key else KEEP_HELP  # without a key, no limit is filled in
        for name, value in _options_of(defaults).items():
            self.fields[name].help_text = help_text % {"default": value or _("unlimited")}
        self.fields["rate"].widget.attrs["placeholder"] = "10/s, 100/min"

    def clean(self) -> None:
        super().clean()
        changed = {name: self.cleaned_data.get(name) for name in self.changed_data}
        self.options = {name: changed[name] for name in KEY_OPTIONS if name in changed}
        """The options of configure_key()."""
        if not self.cleaned_data["restore"]:
            if not (self.options or self.errors):
                raise ValidationError(_("Change at least one limit."))
        elif any(self.options.values()):
            self.add_error("restore", _("Either enter limits or restore the defaults."))
        else:
            self.options = dict.fromkeys(KEY_OPTIONS)


def _options_of(limits: KeyLimits) -> dict[str, Any]:
    return {
        "max_in_flight": limits.max_in_flight or None,
        "rate": str(limits.rates),
        "cost_rate": str(limits.cost_rates),
    }
