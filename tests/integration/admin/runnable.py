"""Tasks with many kinds of signatures, for the Run form. Their annotations are strings."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Annotated, Any, Literal, NewType, Optional
from uuid import UUID

from django.contrib.auth.models import Group
from django.tasks import task

from django_mqlite.task_backend import task_options

if TYPE_CHECKING:
    from collections.abc import Sequence

seen: list[Any] = []
"""The arguments of the calls, in order."""

OrderId = NewType("OrderId", int)


class Color(Enum):
    RED = "r"
    GREEN = "g"


@dataclass(frozen=True)
class Account:
    password: str


@task(takes_context=True)
def plain(  # noqa: PLR0913 - one of each type
    context,
    order: OrderId,
    note: Optional[str],  # noqa: UP045 - the other spelling
    ratio: Annotated[float, "share"] = 0.5,
    *,
    urgent: bool = True,
    size: Literal[1, "1"] | None = None,
    items: Sequence[int] = (1,),
    csrfmiddlewaretoken="kept",
):
    seen.append((order, note, ratio, urgent, size, items, csrfmiddlewaretoken))


@task()
def variadic(first: int = 1, second: int = 2, /, third: int = 3, *rest, last: int = 4, **more):
    seen.append((first, second, third, rest, last, more))


@task()
def typed(  # noqa: PLR0913 - one of each type
    *,
    day: date,
    at: datetime,
    hour: time,
    span: timedelta,
    price: Decimal,
    key: UUID,
    color: Color,
    group: Group | None = None,
):
    seen.append((day, at, hour, span, price, key, color, group))


@task()
def log_in(
    password: str = "hunter2",
    options: dict[str, str] = {"password": "swordfish", "host": "<example>"},  # noqa: B006
    account: Account = Account("sesame"),
    *rest,
):
    seen.append(password)


@task()
@task_options(unique=True)
def once():
    seen.append("once")


@task()
def collections(tags: set[int], pair: tuple[int, int] | None = None):
    seen.append((tags, pair))


@task()
def nested(
    ids: list[int] | None = None,
    stock: dict[str, int] | None = None,
    names: dict[int, str] | None = None,
    days: list[date] | None = None,
    either: int | list[str] = 0,
    *rest: int,
):
    seen.append((ids, stock, names, days, either, rest))


@task()
@task_options(group_id="account-{account}", schedulable=True)
def grouped(account: int, items: list[int] | None = None):
    seen.append(account)


@task()
@task_options(schedulable=True)
def nightly(ids: list[int]):
    seen.append(ids)
