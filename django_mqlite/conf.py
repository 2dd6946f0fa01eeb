"""The MQLITE setting, read by one function, and the options for Django's own SQLite engine."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache, partial
from json import JSONEncoder
from typing import Any, TypeGuard

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import connections
from django.utils.module_loading import import_string

from .exceptions import MqliteError, Restorable
from .limits.rates import MAX_COST, MAX_RATE_COUNT, Rate, Rates, read_rates
from .message.body_encoding import DEFAULT_MAX_BODY_BYTES
from .message.mail import is_mail_queue
from .recurrence import Schedule, read_schedule
from .timing import Duration, milliseconds
from .types import OrderingMode, QueueConfig
from .utils.foreign_code import safe_repr
from .utils.validation import (
    MAX_INTEGER,
    check_options,
    checked_choice,
    checked_name,
    integer_from_text,
    is_dotted_path,
    suggestion,
    unknown_options,
)


class InvalidSettings(Restorable, ImproperlyConfigured):
    """The setting has mistakes. `mistakes` has a sentence for each of them."""

    def __init__(self, mistakes: Iterable[str]) -> None:
        self.mistakes = tuple(mistakes)
        text = "\n- ".join(("The settings have several mistakes:", *self.mistakes))
        super().__init__(self.mistakes[0] if len(self.mistakes) == 1 else text)


class Mistakes:
    """The mistakes of a setting, collected so that all of them are reported at once."""

    def __init__(self, texts: Iterable[str] = ()) -> None:
        self._texts = list(texts)

    @contextmanager
    def collected(self) -> Iterator[None]:
        """Collect the mistakes that the block raises."""
        try:
            yield
        except InvalidSettings as error:
            self._texts += error.mistakes
        except ImproperlyConfigured as error:
            self._texts.append(str(error))

    def raise_any(self) -> None:
        """Raise InvalidSettings if there are mistakes."""
        if self._texts:
            raise InvalidSettings(self._texts)


@contextmanager
def _improperly_configured(prefix: str = "") -> Iterator[None]:
    """Raise ImproperlyConfigured in place of the error with which the block refuses a value."""
    try:
        yield
    except (TypeError, ValueError, MqliteError) as error:
        raise ImproperlyConfigured(f"{prefix}{error}") from error


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The validated MQLITE setting. `database` None means the routers' choice; -1 means no limit.

    `handlers` and `task_modules` None mean the `handlers` and the `tasks` module of each installed
    app. `tokens` are the root tokens of the HTTP broker, and `cors` is the origin that it allows,
    None for its default.
    """

    queues: Mapping[str, QueueConfig] = field(default_factory=dict)
    max_body_bytes: int = DEFAULT_MAX_BODY_BYTES
    max_celery_bytes: int = 128 * 1024 * 1024
    """MAX_BODY_BYTES if it is set. Applications that were written for Redis pass whole files."""
    dlq_max_age_ms: int = -1
    dlq_max_count: int = -1
    dlq_max_bytes: int = -1
    database: str | None = None
    handlers: tuple[str, ...] | None = None
    task_modules: tuple[str, ...] | None = None
    exclude_modules: tuple[str, ...] = ()
    middleware: tuple[str, ...] = ()
    schedules: Mapping[str, Schedule] = field(default_factory=dict)
    encoder: type[JSONEncoder] | None = None
    admin_body: Callable[..., Any] | None = None
    admin_masked_keys: tuple[str, ...] = ()
    health_max_age_ms: int = 60_000
    health_slow_age_ms: int = 900_000
    health_queue_ages: Mapping[str, int] = field(default_factory=dict)
    listen: bool | Mapping[str, Any] = True
    workers_per_database: bool = False
    follow_accept_content: bool = False
    refuse_copies: bool = True
    reuse_sessions: bool = True
    tokens: tuple[str, ...] = ()
    cors: str | None = None
    mail_backend: str | None = None
    mail_options: Mapping[str, Any] = field(default_factory=dict, repr=False)


TENANT_MIDDLEWARE = "django_mqlite.middleware.TenantMiddleware"

TASK_FLAGS = ("TYPED_ARGUMENTS", "STRICT_ARGUMENTS", "EAGER")
TASK_OPTIONS = ("RESULT_TTL", "TIMEOUT", *TASK_FLAGS)
"""The OPTIONS of the tasks backend."""


@cache
def get_settings() -> Settings:
    """Return the MQLITE setting; raise InvalidSettings, with all mistakes, if it is not valid."""
    raw = getattr(settings, "MQLITE", {})
    _check_names(raw, raw, "MQLITE")
    misplaced = [
        f"MQLITE has no option {name!r}: put it in the OPTIONS of the backend in TASKS"
        for name in TASK_OPTIONS
        if name in raw
    ]
    others = [name for name in raw if name not in TASK_OPTIONS]
    mistakes = Mistakes([*misplaced, *unknown_options(others, SETTING_OPTIONS, "MQLITE")])
    values: dict[str, Any] = {}
    for name, (attribute, read) in SETTING_OPTIONS.items():
        if name in raw:
            with mistakes.collected():
                values[attribute] = read(raw[name], f"MQLITE[{name!r}]")
    mistakes.raise_any()
    values["queues"], values["health_queue_ages"] = values.get("queues", ({}, {}))
    if "health_max_age_ms" in values:
        values["health_slow_age_ms"] = values["health_max_age_ms"]
    if "max_body_bytes" in values:
        values["max_celery_bytes"] = values["max_body_bytes"]
    if has_tenants() and TENANT_MIDDLEWARE not in (listed := values.get("middleware", ())):
        values["middleware"] = (TENANT_MIDDLEWARE, *listed)
    return Settings(**values)


def has_tenants() -> bool:
    """Return whether django-tenants is in use. The app reveals a subclass of its engine."""
    names = [database.get("ENGINE", "") for database in settings.DATABASES.values()]
    return any(name.startswith("django_tenants") for name in (*names, *settings.INSTALLED_APPS))


def _queues(raw: Any, where: str) -> tuple[dict[str, QueueConfig], dict[str, int]]:
    """Return the configuration of each queue, and any `health_max_age`, which is not stored."""
    _check_names(raw, raw, where)
    queues, ages, mistakes = {}, {}, Mistakes()
    for name, options in raw.items():
        stored = dict(options) if isinstance(options, Mapping) else options
        with mistakes.collected():
            if isinstance(stored, dict) and (age := stored.pop("health_max_age", None)) is not None:
                ages[name] = _duration(1_000)(age, f"{where}[{name!r}]['health_max_age']")
        with mistakes.collected():
            queues[_queue_name(name, where)] = declared_config(name, stored, f"{where}[{name!r}]")
    mistakes.raise_any()
    return queues, ages


def declared_config(name: str, options: Any, where: str) -> QueueConfig:
    """Return the configuration that `migrate` stores."""
    if is_mail_queue(name) and isinstance(options, Mapping):
        # Retry for about three days, and use no more connections than Exchange Online allows.
        options = {"max_attempts": 100, "backoff_base": 10, "max_in_flight": 3, **options}
    return queue_config(options, where)


def _queue_name(name: object, where: str) -> str:
    with _improperly_configured(f"{where}: "):
        return checked_name(name)


def _schedules(raw: Any, where: str) -> dict[str, Schedule]:
    _check_names(raw, raw, where)
    schedules, mistakes = {}, Mistakes()
    for name, options in raw.items():
        with mistakes.collected():
            schedules[name] = configured_schedule(name, options, f"{where}[{name!r}]")
    mistakes.raise_any()
    return schedules


def configured_schedule(name: object, options: Any, where: str) -> Schedule:
    """Return the schedule; raise ImproperlyConfigured, naming `where`, for an invalid option."""
    with _improperly_configured():
        return read_schedule(name, options, where, timezone=settings.TIME_ZONE)


def _alias(value: object, where: str) -> str | None:
    if value is not None and not (isinstance(value, str) and value):
        raise ImproperlyConfigured(f"{where} must be an alias of DATABASES, not {safe_repr(value)}")
    if value is not None and value not in connections:
        raise ImproperlyConfigured(
            f"{where} is {value!r}, which is not an alias of DATABASES"
            f"{suggestion(value, connections)}"
        )
    return value


def _modules(default: str, value: Any, where: str) -> tuple[str, ...] | None:
    if value is None:
        return None
    if not _is_list_of(is_dotted_path, value):
        raise ImproperlyConfigured(
            f"{where} must be a list of modules such as 'shop.{default}', or None for the "
            f"`{default}` module of each installed app, not {safe_repr(value)}"
        )
    return tuple(value)


def _module_patterns(value: Any, where: str) -> tuple[str, ...]:
    if not _is_list_of(_is_module_pattern, value):
        raise ImproperlyConfigured(
            f"{where} must be a list of modules such as 'legacy.tasks', or of patterns such as "
            f"'legacy.*', not {safe_repr(value)}"
        )
    return tuple(value)


def _is_module_pattern(value: object) -> bool:
    return isinstance(value, str) and all(
        part.replace("*", "_").isidentifier() for part in value.split(".")
    )


def _middleware(value: Any, where: str) -> tuple[str, ...]:
    if not _is_list_of(is_dotted_path, value):
        raise ImproperlyConfigured(
            f"{where} must be a list of dotted paths such as 'shop.middleware.TenantMiddleware', "
            f"not {safe_repr(value)}"
        )
    return tuple(value)


def _is_list_of(is_valid: Callable[[object], bool], value: object) -> bool:
    return isinstance(value, list | tuple) and all(map(is_valid, value))


def _is_text(value: object) -> TypeGuard[str]:
    return isinstance(value, str) and bool(value.strip())


def _encoder(value: object, where: str) -> type[JSONEncoder] | None:
    if value is None:
        return None
    encoder = _imported(value, where)
    if not (isinstance(encoder, type) and issubclass(encoder, JSONEncoder)):
        raise ImproperlyConfigured(
            f"{where} must be the path of a subclass of json.JSONEncoder, such as "
            f"'django.core.serializers.json.DjangoJSONEncoder', not {safe_repr(value)}"
        )
    return encoder


def _callable(value: object, where: str) -> Callable[..., Any] | None:
    function = None if value is None else _imported(value, where)
    if value is not None and not callable(function):
        raise ImproperlyConfigured(
            f"{where} must be the path of a callable, such as 'shop.masking.mask', not "
            f"{safe_repr(value)}"
        )
    return function


def _imported(path: object, where: str) -> Any:
    if not isinstance(path, str):
        return path
    try:
        return import_string(path)
    except Exception as error:  # an import can raise anything
        raise ImproperlyConfigured(f"{where} cannot be imported: {error}") from error


def queue_config(options: Mapping[str, Any], where: str, *, kind: str = "queue") -> QueueConfig:
    """Return the configuration of a queue; numbers in `options` may be text."""
    config = QueueConfig(kind=kind, **queue_columns(options, where))
    check_consistent(config, where)
    return config


def check_consistent(config: QueueConfig, where: str) -> None:
    """Raise ImproperlyConfigured if the options of a queue contradict each other."""
    mode = config.ordering_mode
    if config.fair and mode == OrderingMode.STRICT_FIFO:
        raise ImproperlyConfigured(
            f"{where}: fair cannot be combined with the ordering_mode {mode}, which keeps the "
            "whole queue in one order."
        )


def queue_columns(options: Mapping[str, Any], where: str) -> dict[str, Any]:
    """Return the columns that `options` set; raise ImproperlyConfigured for an invalid option."""
    return _read_options(options, QUEUE_OPTIONS, where)


def key_limit_fields(options: Mapping[str, Any], where: str) -> dict[str, Any]:
    """Return the fields of KeyLimits that `options` set; raise ImproperlyConfigured."""
    return _read_options(options, KEY_OPTIONS, where)


def _read_options(
    options: Mapping[str, Any], readers: Mapping[str, Callable[[Any, str], Any]], where: str
) -> dict[str, Any]:
    _check_names(options, options, where)
    mistakes = Mistakes(unknown_options(options, readers, where))
    columns: dict[str, Any] = {}
    for name in options:
        if name in readers:
            with mistakes.collected():
                columns |= readers[name](options[name], f"{where}[{name!r}]")
    mistakes.raise_any()
    return columns


def _check_names(raw: object, known: Iterable[str], where: str) -> None:
    with _improperly_configured():
        check_options(raw, known, where)


def _duration(minimum: int) -> Callable[[Any, str], int]:
    def read(value: Any, where: str) -> int:
        with _improperly_configured():
            return milliseconds(value, where, minimum=minimum)

    return read


def _count(value: object, where: str) -> int:
    value = integer_from_text(value)
    if isinstance(value, bool) or not isinstance(value, int) or not 0 < value <= MAX_INTEGER:
        raise ImproperlyConfigured(
            f"{where} must be an integer from 1 to {MAX_INTEGER}, not {safe_repr(value)}"
        )
    return value


def _bound(read: Callable[[Any, str], int]) -> Callable[[Any, str], int]:
    """Return a reader that accepts None for no limit, and "inherit" for the setting's.

    The row stores -1 and 0.
    """

    def read_bound(value: Any, where: str) -> int:
        if value is None:
            return -1
        try:
            return 0 if value == "inherit" else read(value, where)
        except ImproperlyConfigured as error:
            raise ImproperlyConfigured(f"{error}. None is no limit.") from error

    return read_bound


FLAGS = {"true": True, "1": True, "false": False, "0": False}
"""The flags as they come from the environment."""


def _flag_from_text(value: object) -> object:
    return FLAGS.get(value.strip().lower(), value) if isinstance(value, str) else value


def read_flag(value: object, where: str) -> bool:
    """Return True or False, which may be given as text; raise ImproperlyConfigured."""
    value = _flag_from_text(value)
    if not isinstance(value, bool):
        raise ImproperlyConfigured(f"{where} must be True or False, not {safe_repr(value)}")
    return value


def _ordering_mode(value: object, where: str) -> str:
    with _improperly_configured():
        return checked_choice(value, where, [mode.value for mode in OrderingMode])


def _rates(value: Any, where: str, *, maximum: int = MAX_RATE_COUNT) -> Rates:
    with _improperly_configured():
        return read_rates(value, where, maximum=maximum)


_cost_rates = partial(_rates, maximum=MAX_COST)


def _rate_columns(prefix: str, value: Any, where: str) -> dict[str, Any]:
    *others, longest = _rates(value, where) or [Rate(count=0, period_ms=0)]
    return {
        f"{prefix}_count": longest.count,
        f"{prefix}_period_ms": longest.period_ms,
        f"more_{prefix}s": Rates(others).stored,
    }


def _cost_rate_column(column: str, value: Any, where: str) -> dict[str, Any]:
    return {column: _cost_rates(value, where).stored}


def _slots(advice: str, value: object, where: str) -> int:
    try:
        return 0 if value is None else _count(value, where)
    except ImproperlyConfigured as error:
        raise ImproperlyConfigured(f"{error}. {advice}") from error


_max_in_flight = partial(_slots, "None is no limit, and Queue.pause() stops the queue.")
_own_max_in_flight = partial(
    _slots, "None restores the default, and Queue.pause(key=…) stops the key."
)


def _only_declared(value: object, where: str) -> dict[str, Any]:
    raise ImproperlyConfigured(f"{where} is not stored with the queue: set it in MQLITE['QUEUES'].")


def _column(column: str, read: Callable[[Any, str], Any]) -> Callable[[Any, str], dict[str, Any]]:
    """Return a reader for an option that sets one column."""
    return lambda value, where: {column: read(value, where)}


QUEUE_OPTIONS: dict[str, Callable[[Any, str], dict[str, Any]]] = {
    "ordering_mode": _column("ordering_mode", _ordering_mode),
    "lock_duration": _column("lock_duration_ms", _duration(1)),
    "max_attempts": _column("max_delivery_count", _count),
    "backoff_base": _column("backoff_base_ms", _duration(0)),
    "backoff_max": _column("backoff_max_ms", _duration(0)),
    "default_ttl": _column("default_ttl_ms", _duration(0)),
    "fail_on_expire": _column("dead_letter_on_expire", read_flag),
    "dedup_window": _column("dedup_window_ms", _duration(0)),
    "retain_completed": _column("retain_completed_ms", _duration(0)),
    "failed_max_age": _column("dlq_max_age_ms", _bound(_duration(1))),
    "failed_max_count": _column("dlq_max_count", _bound(_count)),
    "failed_max_bytes": _column("dlq_max_bytes", _bound(_count)),
    "max_in_flight": _column("max_in_flight", _max_in_flight),
    "rate": partial(_rate_columns, "rate"),
    "cost_rate": partial(_cost_rate_column, "cost_rates"),
    "max_in_flight_per_key": _column("max_in_flight_per_key", _max_in_flight),
    "rate_per_key": partial(_rate_columns, "key_rate"),
    "cost_rate_per_key": partial(_cost_rate_column, "key_cost_rates"),
    "fair": _column("fair", read_flag),
    "health_max_age": _only_declared,
}
"""The readers of the options; each returns the columns that its option sets."""

KEY_OPTIONS: dict[str, Callable[[Any, str], dict[str, Any]]] = {
    "max_in_flight": _column("max_in_flight", _own_max_in_flight),
    "rate": _column("rates", _rates),
    "cost_rate": _column("cost_rates", _cost_rates),
}
"""The same for the own limits of a key, with the fields of KeyLimits."""


def _tokens(value: Any, where: str) -> tuple[str, ...]:
    if not _is_list_of(_is_text, value):
        raise ImproperlyConfigured(f"{where} must be a list of texts that are not empty.")
    return tuple(value)


def _origin(value: object, where: str) -> str | None:
    if value is not None and not _is_text(value):
        raise ImproperlyConfigured(
            f"{where} must be an origin such as 'https://example.com', '*', 'off' or None, not "
            f"{safe_repr(value)}"
        )
    return value


def _key_names(value: Any, where: str) -> tuple[str, ...]:
    if not _is_list_of(_is_text, value):
        raise ImproperlyConfigured(
            f"{where} must be a list of names such as ['password', 'token'], not {safe_repr(value)}"
        )
    return tuple(name.strip() for name in value)


def _listen(value: object, where: str) -> bool | dict[str, Any]:
    value = _flag_from_text(value)
    if isinstance(value, bool):
        return value
    if not (isinstance(value, Mapping) and value):
        raise ImproperlyConfigured(  # without the value: a URL may contain a password
            f"{where} must be True, False, or the address of the PostgreSQL server such as "
            "{'HOST': 'db.internal', 'PORT': 5432}"
        )
    _check_names(value, ("HOST", "PORT", "NAME", "USER", "PASSWORD"), where)
    return dict(value)


def _mail_backend(value: Any, where: str) -> Any:
    if value is not None and not is_dotted_path(value):
        raise ImproperlyConfigured(
            f"{where} must be the path of an email backend, not {safe_repr(value)}"
        )
    return value


def _mail_options(value: object, where: str) -> dict[str, Any]:
    if not isinstance(value, Mapping):  # the error omits the value, which may contain a password
        raise ImproperlyConfigured(f"{where} must be a dict of arguments for the real backend.")
    return dict(value)


SETTING_OPTIONS: dict[str, tuple[str, Callable[[Any, str], Any]]] = {
    "QUEUES": ("queues", _queues),
    "ADMIN_BODY": ("admin_body", _callable),
    "ADMIN_MASKED_KEYS": ("admin_masked_keys", _key_names),
    "CORS": ("cors", _origin),
    "TOKENS": ("tokens", _tokens),
    "DATABASE": ("database", _alias),
    "ENCODER": ("encoder", _encoder),
    "EXCLUDE_MODULES": ("exclude_modules", _module_patterns),
    "HANDLERS": ("handlers", partial(_modules, "handlers")),
    "HEALTH_MAX_AGE": ("health_max_age_ms", _duration(1_000)),
    "LISTEN": ("listen", _listen),
    "MAIL_BACKEND": ("mail_backend", _mail_backend),
    "MAIL_OPTIONS": ("mail_options", _mail_options),
    "MAX_BODY_BYTES": ("max_body_bytes", _count),
    "MIDDLEWARE": ("middleware", _middleware),
    "FAILED_MAX_AGE": ("dlq_max_age_ms", _bound(_duration(1))),
    "FAILED_MAX_COUNT": ("dlq_max_count", _bound(_count)),
    "FAILED_MAX_BYTES": ("dlq_max_bytes", _bound(_count)),
    "REFUSE_COPIES": ("refuse_copies", read_flag),
    "FOLLOW_ACCEPT_CONTENT": ("follow_accept_content", read_flag),
    "WORKERS_PER_DATABASE": ("workers_per_database", read_flag),
    "REUSE_SESSIONS": ("reuse_sessions", read_flag),
    "SCHEDULES": ("schedules", _schedules),
    "TASK_MODULES": ("task_modules", partial(_modules, "tasks")),
}
"""The attribute of Settings and the reader of each entry of MQLITE."""


def sqlite_options(
    *, timeout: Duration = 5, synchronous: str = "FULL", fullfsync: bool = True
) -> dict[str, Any]:
    """Return OPTIONS for `django.db.backends.sqlite3` that make the queue durable and concurrent.

    WAL lets readers and a writer work at the same time. IMMEDIATE transactions wait for the write
    lock, up to `timeout` seconds, instead of failing. With `synchronous="FULL"` a committed
    transaction survives a power failure; "NORMAL" is faster and can lose the last commits, but
    never damages the file. On macOS, both guarantees require `fullfsync`.
    """
    if synchronous not in ("FULL", "NORMAL", "EXTRA"):
        raise ImproperlyConfigured(
            f"synchronous must be FULL, NORMAL or EXTRA, not {synchronous!r}"
        )
    if not isinstance(fullfsync, bool):
        raise ImproperlyConfigured(f"fullfsync must be True or False, not {fullfsync!r}")
    return {
        "transaction_mode": "IMMEDIATE",
        "timeout": _duration(0)(timeout, "timeout") / 1000,
        "init_command": (
            f"PRAGMA journal_mode=WAL; PRAGMA synchronous={synchronous}; "
            f"PRAGMA fullfsync={int(fullfsync)}; PRAGMA journal_size_limit=67108864; "
            "PRAGMA secure_delete=ON"
        ),
    }


def _clear_cache(*, setting: str, **_: Any) -> None:
    if setting in ("DATABASES", "MQLITE", "TIME_ZONE"):
        get_settings.cache_clear()


setting_changed.connect(_clear_cache, dispatch_uid="django_mqlite.conf")
