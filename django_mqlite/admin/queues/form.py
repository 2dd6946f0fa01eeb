"""The form of a queue's options."""

from collections.abc import Mapping
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.utils.text import capfirst, format_lazy
from django.utils.translation import gettext_lazy as _

from ...conf import queue_columns
from ...limits.rates import MAX_COST, MAX_RATE_COUNT, read_rates
from ...models import Queue
from ...timing import milliseconds
from ...types import rates_of
from ...utils.validation import MAX_INTEGER
from ..base import EditForm, validated
from ..formatting import duration_input

DURATIONS = (
    "lock_duration_ms", "backoff_base_ms", "backoff_max_ms", "default_ttl_ms", "dedup_window_ms",
    "retain_completed_ms",
)  # fmt: skip

LABELS: Mapping[str, Any] = {
    **{f.name: capfirst(f.verbose_name) for f in Queue._meta.fields if f.name in DURATIONS},
    "max_delivery_count": _("Maximum attempts"),
    "dead_letter_on_expire": _("Keep expired work as failed"),
    "retain_completed_ms": _("Keep completed work for"),
    "dlq_max_age_ms": _("Failed work: maximum age"),
    "dlq_max_count": _("Failed work: maximum count"),
    "dlq_max_bytes": _("Failed work: maximum bytes"),
}
"""The labels that replace the model's, to suit tasks and durations in any unit."""

DURATION_HELP = _("For example 30 s, 1 h 30 min or 90 d; a number alone means seconds.")
RATE_HELP = _("For example 100/min, or several with commas: 10/s, 500/h. Leave empty for no limit.")
COST_HELP = _("The total cost of the starts, such as 90000/min. Leave empty for no limit.")


class DurationField(forms.Field):
    """A duration such as "90 d" or a number of seconds; its value is in milliseconds."""

    def __init__(self, *, min_value: float = 0, **options: Any) -> None:
        options.pop("max_value", None)  # milliseconds() has the same maximum
        options["widget"] = forms.TextInput
        super().__init__(**options)
        self.help_text = format_lazy("{} {}", DURATION_HELP, self.help_text)
        self.minimum = round(min_value * 1000)

    def prepare_value(self, value: Any) -> Any:
        return duration_input(value) if isinstance(value, int) else value

    def to_python(self, value: Any) -> int | None:
        if value is None or not str(value).strip():
            return None
        return validated(milliseconds, value, str(self.label), minimum=self.minimum)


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
    """A limit such as "90 d", stored in milliseconds."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options | {"widget": forms.TextInput})
        self.help_text = format_lazy("{} {}", DURATION_HELP, self.help_text)

    def to_python(self, value: Any) -> Any:
        return (
            -1 if str(value).strip() == "-1" else DurationField(label=self.label).to_python(value)
        )

    def has_changed(self, initial: Any, data: Any) -> bool:
        return forms.Field.has_changed(self, initial or None, data)

    def shown(self, value: int) -> Any:
        return duration_input(value)


class RateField(forms.CharField):
    """Rates such as 50/s, 3000/min; its value is Rates, or None if the field is empty."""

    def __init__(self, *, maximum: int = MAX_RATE_COUNT, **options: Any) -> None:
        super().__init__(required=False, max_length=400, **options)
        self.maximum = maximum

    def clean(self, value: Any) -> Any:
        text = super().clean(value)
        return validated(read_rates, text, "rate", maximum=self.maximum) if text else None


class QueueForm(EditForm, forms.ModelForm):  # type: ignore[type-arg]
    rate = RateField(label=_("Rate"), help_text=RATE_HELP)
    cost_rate = RateField(label=_("Cost rate"), help_text=COST_HELP, maximum=MAX_COST)
    rate_per_key = RateField(label=_("Rate per key"), help_text=RATE_HELP)
    cost_rate_per_key = RateField(
        label=_("Cost rate per key"), help_text=COST_HELP, maximum=MAX_COST
    )

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.initial.update({name: str(rates) for name, rates in rates_of(self.instance).items()})

    def changed_columns(self) -> dict[str, Any]:
        """Return the columns of the fields that the user has changed."""
        columns = {name: self.cleaned_data[name] for name in self.changed_data}
        rates = {name: columns.pop(name) for name in rates_of(self.instance) if name in columns}
        return columns | queue_columns(rates, f"queue {self.instance.name!r}")

    class Meta:
        labels = LABELS
        help_texts: Mapping[str, Any] = {
            "retain_completed_ms": _("0 keeps only the results of tasks.")
        }
        field_classes: Mapping[str, type[forms.Field]] = {
            **dict.fromkeys(DURATIONS, DurationField),
            "dlq_max_age_ms": AgeLimitField,
            "dlq_max_count": LimitField,
            "dlq_max_bytes": LimitField,
        }
