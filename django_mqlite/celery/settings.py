"""The Celery settings that the project sets, and which of them take effect here."""

import os
from difflib import get_close_matches
from typing import Any, Literal

from celery.app.defaults import _TO_OLD_KEY, DEFAULTS, NAMESPACES

from .priorities import options_that_set_order
from .project import SCHEME

EFFECTIVE = frozenset({
    "accept_content", "beat_schedule", "beat_scheduler", "broker_url", "broker_write_url",
    "enable_utc", "imports", "include", "result_accept_content", "result_backend",
    "result_backend_thread_safe", "result_cache_max", "result_expires", "result_extended",
    "result_serializer", "task_acks_late", "task_allow_error_cb_on_chord_header",
    "task_always_eager", "task_annotations", "task_create_missing_queues", "task_default_exchange",
    "task_default_exchange_type", "task_default_priority", "task_default_queue",
    "task_default_rate_limit", "task_default_routing_key", "task_eager_propagates",
    "task_ignore_result", "task_inherit_parent_priority", "task_protocol", "task_queues",
    "task_remote_tracebacks", "task_repr_maxlevels", "task_retry_on_worker_lost", "task_routes",
    "task_serializer", "task_soft_time_limit", "task_store_eager_result",
    "task_store_errors_even_if_ignored", "task_time_limit", "task_track_started", "timezone",
    "task_queue_max_priority", "task_send_on_rollback", "worker_disable_rate_limits",
    # These concern only `celery worker`.
    "broker_read_url", "worker_concurrency", "worker_direct", "worker_hijack_root_logger",
    "worker_log_color", "worker_log_datefmt", "worker_log_format", "worker_max_memory_per_child",
    "worker_max_tasks_per_child", "worker_pool", "worker_redirect_stdouts",
    "worker_redirect_stdouts_level", "worker_soft_shutdown_timeout", "worker_task_log_datefmt",
    "worker_task_log_format", "broker_connection_retry", "broker_connection_retry_on_startup",
})  # fmt: skip

UNNEEDED = (
    "broker_", "control_", "event_", "redis_", "result_backend_", "result_chord_", "task_publish_",
    "result_compression", "result_exchange", "result_persistent", "task_compression",
    "task_default_delivery_mode", "task_default_queue_type", "task_create_missing_queue_",
    "worker_cancel_long_running_tasks_on_connection_loss", "worker_detect_quorum_queues",
    "worker_disable_prefetch", "worker_enable_prefetch_", "worker_eta_task_limit",
    "worker_lost_wait", "worker_pool_putlocks", "worker_prefetch_multiplier",
    "worker_proc_alive_timeout", "worker_state_db", "worker_timer",
    "task_send_sent_event", "worker_send_task_events", "worker_agent", "worker_autoscaler",
    "worker_enable_soft_shutdown_on_idle", "worker_pool_restarts", "worker_pool_start_method",
    # Workers always behave as if these were on.
    "task_reject_on_worker_lost", "worker_deduplicate_successful_tasks",
)  # fmt: skip
"""The beginnings of the settings for a broker, events or Celery's pool. No task depends on them."""

Cause = Literal["unneeded", "unsupported", "overridden", "namespace", "spelling"]
"""The reason why a setting has no effect. With the last two, Celery itself does not read it."""

NAMES = (*DEFAULTS, "result_backend_thread_safe", "task_send_on_rollback")
"""Celery's settings, one that has no default there, and that of this app."""

CORE = ("beat", "broker", "control", "event", "result", "security", "task", "worker")

OF_BACKENDS = tuple(
    f"{name}_" for name, group in NAMESPACES.items() if isinstance(group, dict) and name not in CORE
)
"""The prefixes of the settings that belong to one result backend, such as "cache_"."""


def _given_settings(app: Any) -> dict[str, str]:
    """Return Celery's name for each setting by the project's name; "" if Celery does not read it.

    Applications use the prefix too, as in CELERY_WORKER_HEARTBEAT_FILE. Those are left out.
    """
    prefix = app.conf.finalize().prefix or ""
    known = {key: name for name in NAMES for key in _spellings(name, prefix)}
    keys = (str(key) for source in app.conf.maps[:-1] for key in source)  # without the defaults
    return {
        key: known.get(key, "")
        for key in keys
        if key in known or (_is_meant_for_celery(key, prefix) and not _is_copied(app, key))
    }


def _is_copied(app: Any, key: str) -> bool:
    """Return whether the value has reached the setting that the key names, as celery.py may do."""
    if not is_set(app, setting := key.removeprefix("CELERY_").lower()) or setting not in NAMES:
        return False
    given, used = app.conf[key], app.conf[setting]
    if isinstance(given, dict) and isinstance(used, dict):
        return given.keys() <= used.keys()
    return bool(given == used)


def _spellings(setting: str, prefix: str) -> list[str]:
    prefixed = (prefix + setting).upper() if prefix.isupper() else prefix + setting
    return [prefixed, setting, _TO_OLD_KEY.get(setting, setting)]


def _is_meant_for_celery(key: str, prefix: str) -> bool:
    name = key.removeprefix(prefix).removeprefix("CELERY_")
    if name == key and (key.isupper() or key.startswith("_")) and not key.startswith("CELERY"):
        return False  # one of Django's settings
    name = name.lower()
    # A typing error keeps the number of words; an application's own setting often adds one.
    alike = [known for known in NAMES if known.count("_") == name.count("_")]
    has_swapped_letters = sorted(name) in map(sorted, alike)
    return has_swapped_letters or bool(get_close_matches(name, alike, 1, 0.92))


def is_set(app: Any, setting: str) -> bool:
    """Return whether the project sets the setting, even to its default."""
    return bool(_keys_of(app, setting))


def name_of(app: Any, setting: str) -> str:
    """Return the name under which the project sets the setting, or would set it."""
    keys, prefix = _keys_of(app, setting), app.conf.prefix
    return (keys or (_spellings(setting, prefix) if prefix else [f"app.conf.{setting}"]))[0]


def _keys_of(app: Any, setting: str) -> list[str]:
    spellings = _spellings(setting, app.conf.finalize().prefix or "")
    return [key for source in app.conf.maps[:-1] for key in spellings if key in source]


def is_set_by_environment(setting: str) -> bool:
    """Return whether an environment variable sets broker_url or result_backend to another URL."""
    return _is_other_url(os.getenv(f"CELERY_{setting.upper()}"))


def is_set_by_code(app: Any, setting: str) -> bool:
    """Return whether the URL in use is an argument of Celery(), or was assigned to `app.conf`."""
    url = getattr(app.conf, setting)
    return _is_other_url(url) and url in map(app.conf.changes.get, _keys_of(app, setting))


def _is_other_url(url: Any) -> bool:
    return bool(url) and not str(url).startswith(SCHEME)


def ineffective_settings(app: Any, cause: Cause) -> list[str]:
    """Return the names of the project's settings that change nothing. They contain no values."""
    names = []
    for key, name in _given_settings(app).items():
        if _cause_of(app, key, name) != cause:
            continue
        if name == "broker_transport_options":
            options = (app.conf.broker_transport_options or {}).keys() - options_that_set_order(app)
            names += [f"{key}[{option!r}]" for option in options]
        else:
            names.append(key)
    return sorted(names)


def _cause_of(app: Any, key: str, name: str) -> Cause | None:
    if not name:
        if (meant := key.removeprefix("CELERY_").lower()) not in NAMES:
            return "spelling"
        return "unneeded" if meant.startswith(UNNEEDED) else "namespace"
    if name == "result_backend" and _is_backend_overridden(app, key):
        return "overridden"
    value, default = app.conf.get(key), DEFAULTS.get(name)
    if _is_effective(app, name) or not (value or default):
        return None
    if name.startswith(UNNEEDED + OF_BACKENDS) or value == default:
        return "unneeded"
    return "unsupported"


def _is_effective(app: Any, name: str) -> bool:
    of_backend = ("result_", *OF_BACKENDS) if _is_other_url(app.conf.result_backend) else ()
    is_of_beat = name.startswith("beat_") and "remote_control" not in name
    return name in EFFECTIVE or is_of_beat or name.startswith(of_backend)


def _is_backend_overridden(app: Any, key: str) -> bool:
    """Return whether the key names mqlite://, although another backend is in use."""
    urls = (str(source[key]) for source in app.conf.maps[:-1] if key in source)
    return _is_other_url(app.conf.result_backend) and any(url.startswith(SCHEME) for url in urls)
