"""The base of the models whose rows only operations may write."""

from functools import partial
from typing import Any

from django.db import DEFAULT_DB_ALIAS, models

from ..queue.support.orm_guards import read_any_text, refuse_columns, refuse_create


class GuardedModel(models.Model):
    """A model whose rows are written by operations, and reread from the database that has them."""

    class Meta:
        abstract = True

    def save(self, *args: Any, **options: Any) -> None:
        """Save only `update_fields` that no rule depends on; raise TypeError for anything else.

        Only operations create rows, and saving all columns of a stale row could overwrite a lease.
        """
        if self._state.adding:
            refuse_create(type(self), "save()")
        fields = options.get("update_fields")
        if fields is None:
            raise TypeError(
                f"{type(self).__name__}: save() would overwrite what operations have changed since "
                "the row was read. Use an operation, or list columns that no rule uses in "
                "update_fields."
            )
        refuse_columns(type(self), "save()", fields)
        super().save(*args, **options)

    def refresh_from_db(
        self, using: str | None = None, fields: Any = None, from_queryset: Any = None
    ) -> None:
        """Reload the row, by default from the instance's database rather than a replica."""
        using = using or self._state.db
        reread = partial(super().refresh_from_db, using, fields, from_queryset)
        read_any_text(using or DEFAULT_DB_ALIAS, reread)
