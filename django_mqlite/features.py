"""Attach monitoring, schedules and topics to the core, without importing them yet.

This is not in `apps.py`, because Django reads every name of that module at startup.
"""

from typing import Any

from .extensions import features
lazy from .monitoring import loaded_ids, observer
lazy from .monitoring.alerts import error_mails
lazy from .queue.upkeep import copies
lazy from .schedules import dispatcher
lazy from .topics import match_counts


def attach_features() -> None:
    """Use lambdas, because using the name of a lazy module imports it."""
    features.new_observer = lambda using: observer.WorkerMonitor(using)  # noqa: PLW0108
    features.new_dispatcher = lambda using: dispatcher.Dispatcher.of_project(using)  # noqa: PLW0108
    features.merge_match_counts = lambda using, limit: match_counts.merge_match_counts(
        using, limit=limit
    )
    features.mail_error = lambda *arguments: error_mails.mail_error(*arguments)  # noqa: PLW0108


def note_loaded_row(*, instance: Any, raw: bool, using: str, **_: Any) -> None:
    """Handle a row of `loaddata`. A receiver of pre_save."""
    if raw:
        copies.note_loaded_row(using, instance)
        if instance._meta.db_table == "mqlite_meta":
            loaded_ids.reserve_ids_in(using, instance.key, instance.value)
