"""The form of a queue's options."""

from collections.abc import Mapping
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils.translation import gettext_lazy as _

from ...limits import read_rate
from ...timing import milliseconds
from ...utils.validation import MAX_INTEGER
from ..base import validated

LABELS: Mapping[str, Any] = {
    "max_delivery_count": _("Maximum attempts"),
    "dead_letter_on_expire": _("Keep expired work as failed"),
    "retain_completed_ms": _("Keep completed work for"),
    "dlq_max_age_ms": _("Failed work: maximum age"),
    "dlq_max_count": _("Failed work: maximum count"),
    "dlq_max_bytes": _("Failed work: maximum bytes"),
}
"""The labels that replace the model's, because they also have to suit tasks."""


class LimitField(forms.IntegerField):
    """A limit on dead letters: empty uses the setting (0 in the row), -1 means unlimited."""

    def __init__(self, **options: Any) -> None:
        options |= {"required": False, "min_value": None, "max_value": None}
        super().__init__(**options)
        self.help_text = _("Leave empty to use the setting; -1 means unlimited.")

    def prepare_value(self, value: Any) -> Any:
        if not isinstance(value, int):
            return value
        if value <= 0:
            return -1 if value else None
        return self.shown(value)

    def has_changed(self, initial: Any, data: Any) -> bool:
        return super().has_changed(self.prepare_value(initial), data)

    def clean(self, value: Any) -> int:
        """Return the value for the row; its bounds are those of the settings."""
        number = super().clean(value)
        if number in (None, -1):
            return 0 if number is None else -1
        return self.checked(number)

    def shown(self, value: int) -> Any:
        return value

    def checked(self, number: Any) -> int:
        if not 0 < number <= MAX_INTEGER:
            raise ValidationError(_("Enter a number above 0, -1 for unlimited, or leave it empty."))
        return int(number)


class AgeLimitField(LimitField):
    """A limit in seconds, stored in milliseconds."""

    def to_python(self, value: Any) -> Any:
        return forms.FloatField(required=False).clean(value)

    def shown(self, value: int) -> Any:
        return value / 1000 if value % 1000 else value // 1000

    def checked(self, number: Any) -> int:
        return validated(milliseconds, number, str(self.label), minimum=1)


class RateField(forms.CharField):
    """A rate such as 100/min; its value is a Rate, or None if the field is empty."""

    def __init__(self, **options: Any) -> None:
        help_text = _("For example 100/min, 10/s or 1/30s; leave empty for no limit.")
        super().__init__(required=False, max_length=50, help_text=help_text, **options)

    def clean(self, value: Any) -> Any:
        text = super().clean(value)
        return validated(read_rate, text, "rate") if text else None


class QueueForm(forms.ModelForm):  # type: ignore[type-arg]
    rate = RateField(label=_("Rate"))
    rate_per_key = RateField(label=_("Rate per key"))

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.initial["rate"] = str(self.instance.rate or "")
        self.initial["rate_per_key"] = str(self.instance.rate_per_key or "")

    def clean(self) -> Any:
        for name, prefix in (("rate", "rate"), ("rate_per_key", "key_rate")):
            rate = self.cleaned_data.get(name)
            setattr(self.instance, f"{prefix}_count", rate.count if rate else 0)
            setattr(self.instance, f"{prefix}_period_ms", rate.period_ms if rate else 0)
        return super().clean()

    class Meta:
        labels = LABELS
        help_texts: Mapping[str, Any] = {
            "retain_completed_ms": _("0 keeps only the results of tasks.")
        }
        field_classes: Mapping[str, type[forms.Field]] = {
            "dlq_max_age_ms": AgeLimitField,
            "dlq_max_count": LimitField,
            "dlq_max_bytes": LimitField,
        }
