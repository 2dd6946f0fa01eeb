"""Values and errors that are small in memory, and would fill any memory as text."""

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce


@dataclass
class Pair:
    left: object
    right: object


class Endless(Sequence):
    def __len__(self):
        return 1

    def __getitem__(self, index):
        return "x" * 100


def doubled(double=lambda part: [part, part], leaf=0):
    return reduce(lambda part, _: double(part), range(40), leaf)


def doubled_group():
    return doubled(lambda part: ExceptionGroup("both", [part, part]), KeyError("leaf"))


def caused_by(cause):
    error = ValueError("outer")
    error.__cause__ = cause
    return error


SHARED = {
    "list": doubled,
    "tuple": lambda: doubled(lambda part: (part, part), ()),
    "dict": lambda: doubled(lambda part: OrderedDict(a=part, b={"c": part})),
    "string": lambda: ["x" * 500_000] * 50_000,
}
VALUES = SHARED | {
    "bytes": lambda: [b"x" * 500_000] * 50_000,
    "range": lambda: range(10**10),
    "longer range": lambda: {"ids": range(10**30)},
    "endless": Endless,
}
ERRORS = {
    "group": doubled_group,
    "argument": lambda: ValueError(doubled()),
    "cause": lambda: caused_by(doubled_group()),
}
