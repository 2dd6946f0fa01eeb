"""Model fields for documents, points in time and durations."""

import json
from contextlib import suppress
from datetime import date, datetime, time
from functools import partial
from typing import TYPE_CHECKING, Any

from django import forms
from django.conf import settings
from django.core.exceptions import ValidationError
from django.db import models
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils import timezone
from django.utils.text import capfirst, format_lazy

from . import columns, time_columns
from .timing import MAX_DURATION_MS, epoch_ms, milliseconds, moment
from .utils.local_time import project_time

if TYPE_CHECKING:
    NullableTextField = models.TextField[str | None, str | None]
    DateTimeField = models.DateTimeField[Any, Any]
else:
    DateTimeField = models.DateTimeField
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


class ProjectTimeField(forms.DateTimeField):
    """A form field whose initial value can be aware even without USE_TZ."""

    def has_changed(self, initial: Any, data: Any) -> bool:
        is_time = isinstance(initial, datetime)
        return super().has_changed(project_time(initial) if is_time else initial, data)


class EpochMillisecondsField(DateTimeField):
    """A nullable DateTimeField whose column has epoch milliseconds, and 0 for None.

    Its value is aware even without USE_TZ, because a lease must not change with a setting.
    """

    description = "Epoch milliseconds"
    has_epoch_ms = True
    _pyi_lookup_exact_type: Any  # for django-stubs: lookups also take milliseconds

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.null = self.blank = True

    def deconstruct(self) -> Any:
        """Omit `null` and `blank`, which describe the value and not the column."""
        name, path, args, options = super().deconstruct()
        del options["null"], options["blank"]
        return name, path, args, options

    def db_type(self, connection: BaseDatabaseWrapper) -> str:
        return "bigint"

    def cast_db_type(self, connection: BaseDatabaseWrapper) -> Any:
        return time_columns.DATETIME.cast_db_type(connection)

    def get_col(self, alias: str, output_field: Any = None) -> Any:
        return time_columns.TimeColumn(alias, self, time_columns.DATETIME)

    def to_python(self, value: Any) -> datetime | None:
        if value is None:
            return None
        if isinstance(value, int):
            return moment(value)
        if not isinstance(value, str | date):
            raise ValidationError(self.error_messages["invalid"], "invalid", {"value": value})
        if isinstance(value, str):
            with suppress(ValueError):
                value = date.fromisoformat(value)
        if isinstance(value, date) and not isinstance(value, datetime):
            zone = timezone.get_default_timezone() if settings.USE_TZ else None
            return datetime.combine(value, time(), zone)
        at: datetime = super().to_python(value)
        return at

    def get_prep_value(self, value: Any) -> int | None:
        if value is None or type(value) is int:
            return value
        at = super().get_prep_value(value)
        return epoch_ms(at) if at else 0

    def get_db_prep_value(
        self, value: Any, connection: BaseDatabaseWrapper, prepared: bool = False
    ) -> Any:
        """Return the value for an expression, in which a time is a datetime of the database."""
        milliseconds = value if prepared else self.get_prep_value(value)
        return connection.ops.adapt_datetimefield_value(project_time(moment(milliseconds or 0)))

    def get_db_prep_save(self, value: Any, connection: BaseDatabaseWrapper) -> Any:
        if hasattr(value, "as_sql"):
            return time_columns.SavedTime(value)
        return self.get_prep_value(value or 0)

    def formfield(self, **options: Any) -> Any:
        return super().formfield(**{"form_class": ProjectTimeField, **options})


for _lookup in time_columns.LOOKUPS:
    EpochMillisecondsField.register_lookup(_lookup)


class IndexedQuerySet[M: models.Model](models.QuerySet[M]):
    """A query set whose order by a time can use an index."""

    def __init__(self, model: Any = None, query: Any = None, *args: Any, **options: Any) -> None:
        super().__init__(model, query or time_columns.IndexedQuery(model), *args, **options)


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
