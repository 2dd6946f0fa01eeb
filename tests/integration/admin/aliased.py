"""Tasks whose annotations have aliases, lazy imports, and names that only type checkers import."""

from typing import TYPE_CHECKING, Annotated, Literal
lazy from decimal import Decimal

from django.views.decorators.debug import sensitive_variables

from django_mqlite import task

from .runnable import seen

if TYPE_CHECKING:
    from fractions import Fraction

type Amount = Decimal
type Count = Annotated[int, "pieces"]
type Limit = Count | None
type Mode = Literal["fast", "slow"]
type Many[T] = list[T]
type Tree = int | list[Tree]
type Share = Fraction


@task
def pay(amount: Amount, count: Count, limit: Limit, mode: Mode):
    seen.append((amount, count, limit, mode))


@task
def split(amounts: Many[Amount], tree: Tree, shares: list[Share], rates: frozendict[str, Amount]):
    seen.append((amounts, tree, shares, rates))


@task
@sensitive_variables("card")
def charge(card: str, share: Fraction):
    pass
