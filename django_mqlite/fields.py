"""Model fields for documents, points in time and durations."""

import json
from datetime import date, datetime, time
from functools import partial
from typing import TYPE_CHECKING, Any

from django import forms
from django.core.exceptions import ValidationError
from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.text import capfirst, format_lazy

from . import columns
from .timing import MAX_DURATION_MS, epoch_ms, milliseconds, moment
from .utils.local_time import aware_time

if TYPE_CHECKING:
    NullableTextField = models.TextField[str | None, str | None]
else:
    NullableTextField = models.TextField


class DocumentField(models.JSONField):
    """A JSON document; its value is the text if Python cannot parse it.

    SQLite accepts documents that Python rejects, such as a number of 5,000 digits. One such
    document must not make a list of rows fail.
    """

    def __init__(self, *args: Any, is_jsonb: bool = False, **options: Any) -> None:
        super().__init__(*args, **options)
        # It only saves a conversion on PostgreSQL, so it is not part of the migration state.
        self.is_jsonb = is_jsonb

    def get_col(self, alias: str, output_field: Any = None) -> Any:
        return columns.DocumentColumn(alias, self, output_field)

    def get_lookup(self, lookup_name: str) -> Any:
        lookup: Any = super().get_lookup(lookup_name)
        if lookup_name in ("has_key", "has_keys", "has_any_keys"):
            return columns.built_by(columns.has_keys, lookup)
        return columns.built_by(columns.is_null, lookup) if lookup_name == "isnull" else lookup

    def get_transform(self, name: str) -> Any:
        return super().get_transform(name) if name.isascii() else partial(columns.key_of, name)

    def get_db_prep_value(
        self, value: Any, connection: BaseDatabaseWrapper, prepared: bool = False
    ) -> Any:
        """Spell the value as an enqueue does, because SQLite compares lists and objects as text."""
        if connection.vendor != "sqlite":
            return super().get_db_prep_value(value, connection, prepared)
        text = json.dumps(value, cls=self.encoder, ensure_ascii=False, separators=(",", ":"))
        return text.encode(errors="backslashreplace").decode()  # escapes a lone surrogate

    def from_db_value(
        self, value: Any, expression: models.Expression, connection: BaseDatabaseWrapper
    ) -> Any:
        try:
            return super().from_db_value(value, expression, connection)
        except ValueError, RecursionError:
            return value


class ComputedTextField(NullableTextField):
    """A text that the table computes from other columns; it is never written."""

    generated = True
    referenced_fields: frozenset[Any] = frozenset()
    """The fields whose save() would read this one again; guarded models save none of them."""


class EpochMillisecondsField(models.Field):
    """INTEGER epoch milliseconds in the table, an aware UTC `datetime` (or None for 0) in Python.

    Queries treat 0 as NULL. USE_TZ has no effect, because a lease must not change with a setting.
    """

    description = "Epoch milliseconds"
    has_epoch_ms = True

    def get_internal_type(self) -> str:
        return "BigIntegerField"

    def from_db_value(
        self, value: int | None, expression: models.Expression, connection: BaseDatabaseWrapper
    ) -> datetime | None:
        return moment(value) if value else None

    def to_python(self, value: Any) -> datetime | None:
        if value in (None, 0, ""):
            return None
        if isinstance(value, datetime):
            return value
        if isinstance(value, int):
            return moment(value)
        if isinstance(value, date):  # its beginning, as for Django's DateTimeField
            return aware_time(datetime.combine(value, time()))
        try:
            return datetime.fromisoformat(value)
        except (TypeError, ValueError) as error:
            raise ValidationError(f"Invalid time {value!r}: use ISO 8601") from error

    def get_prep_value(self, value: Any) -> int | None:
        if value is None:
            return None
        at = self.to_python(value)
        return epoch_ms(at) if at else 0

    def get_db_prep_save(self, value: Any, connection: BaseDatabaseWrapper) -> Any:
        return super().get_db_prep_save(0 if value is None else value, connection)

    def get_col(self, alias: str, output_field: Any = None) -> Any:
        return columns.TimeColumn(alias, self, output_field)

    def value_to_string(self, obj: models.Model) -> str:
        at: Any = self.value_from_object(obj)
        return at.isoformat() if at else ""


class IndexedQuerySet[M: models.Model](models.QuerySet[M]):
    """A query set whose order by a time can use an index."""

    def __init__(self, model: Any = None, query: Any = None, *args: Any, **options: Any) -> None:
        super().__init__(model, query or columns.IndexedQuery(model), *args, **options)


class SecondsField(forms.FloatField):
    """A form field that shows seconds and returns whole milliseconds."""

    def prepare_value(self, value: Any) -> Any:
        return value / 1000 if isinstance(value, int) else value

    def has_changed(self, initial: Any, data: Any) -> bool:
        return super().has_changed(self.prepare_value(initial), data)

    def clean(self, value: Any) -> int:
        return milliseconds(super().clean(value), "duration")


class MillisecondsField(models.BigIntegerField):
    """A duration of at least `minimum` milliseconds; forms show it in seconds."""

    description = "Duration in milliseconds"

    def __init__(self, *args: Any, minimum: int = 0, **options: Any) -> None:
        super().__init__(*args, **options)
        # Only forms use it, so it is not part of the migration state.
        self.minimum = minimum

    def get_internal_type(self) -> str:
        return "BigIntegerField"

    def formfield(self, **options: Any) -> Any:
        options.setdefault("form_class", SecondsField)
        return super().formfield(
            **{
                "label": format_lazy("{} (s)", capfirst(self.verbose_name)),
                "min_value": self.minimum / 1000,
                "max_value": MAX_DURATION_MS / 1000,
                **options,
            }
        )
