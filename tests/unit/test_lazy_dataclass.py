"""A lazy dataclass behaves like a standard one, whatever is done with it first."""

import copy
import dataclasses
import inspect
import pickle
import threading
from typing import ClassVar

import pytest

from django_mqlite.utils import lazy_dataclass

FROZEN = {"frozen": True, "slots": True, "kw_only": True}
OPTIONS = [FROZEN, {"slots": True}, {"slots": True, "eq": False}, {"frozen": True}]
Point = None  # pickle finds the class of the current test here


def define(decorator, options):
    @decorator(**options)
    class Point:
        """A class with each kind of field."""

        ORIGIN: ClassVar[int] = 0
        x: int
        y: int = 2
        tags: tuple = dataclasses.field(default_factory=tuple, repr=False)
        total: int = dataclasses.field(init=False)

        def __post_init__(self):
            object.__setattr__(self, "total", self.x + self.y + self.ORIGIN)

    Point.__qualname__ = "Point"
    return Point


def unpickled(cls):
    """Return an instance that another process has pickled, so that __init__() was never called."""

    globals()["Point"] = standard = define(dataclasses.dataclass, cls.options)
    data = pickle.dumps(standard(x=1))
    globals()["Point"] = cls
    return pickle.loads(data)


def extended(cls):
    namespace = {"__annotations__": {"z": int}, "z": 3}
    return dataclasses.dataclass(**cls.options)(type("Longer", (cls,), namespace))(x=1)


def with_own_init(cls):
    class Fixed(cls):
        def __init__(self):
            super().__init__(x=7)

    return Fixed().total


def with_own_attribute(cls):
    point = type("Labeled", (cls,), {})(x=1)
    point.label = "start"
    del point.label
    return vars(point)


USES = {
    "create": lambda cls: dataclasses.asdict(cls(x=1)),
    "positional": lambda cls: cls(1).x,
    "missing argument": lambda cls: cls(),
    "repr": lambda cls: repr(cls(x=1)),
    "compare": lambda cls: (cls(x=1) == cls(x=1), cls(x=1) == cls(x=2)),
    "hash": lambda cls: len({cls(x=1), cls(x=1)}),
    "assign": lambda cls: setattr(cls(x=1), "x", 2),
    "delete": lambda cls: delattr(cls(x=1), "x"),
    "assign no field": lambda cls: setattr(cls(x=1), "label", 2),
    "delete no field": lambda cls: delattr(cls(x=1), "label"),
    "replace": lambda cls: repr(dataclasses.replace(cls(x=1), y=5)),
    "copy": lambda cls: repr(copy.deepcopy(cls(x=1))),
    "unpickle": lambda cls: repr(unpickled(cls)),
    "fields": lambda cls: [(field.name, field.default) for field in dataclasses.fields(cls)],
    "signature": lambda cls: str(inspect.signature(cls)),
    "match": lambda cls: cls.__match_args__,
    "slots": lambda cls: (cls.__slots__, cls.__doc__, cls.__module__),
    "members": lambda cls: (cls(x=1).x, sorted(dict(inspect.getmembers(cls)))),
    "extend": lambda cls: repr(extended(cls)),
    "subclass": with_own_init,
    "attribute of a subclass": with_own_attribute,
}


def outcome(use, decorator, options):
    cls = define(decorator, options)
    cls.options = options
    try:
        return use(cls)
    except (TypeError, AttributeError) as error:
        return type(error)


@pytest.mark.parametrize("options", OPTIONS, ids=str)
@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_first_use_has_the_outcome_of_a_standard_dataclass(use, options):
    expected = outcome(use, dataclasses.dataclass, options)

    assert outcome(use, lazy_dataclass.dataclass, options) == expected


@pytest.mark.parametrize("has_slots", [True, False])
def test_subclass_adds_and_overrides_fields(has_slots):
    def facts(decorator):
        @decorator(slots=True)
        class Child(define(decorator, {"slots": has_slots})):
            y: int = 5
            z: int = 3

        return Child.__slots__, repr(Child(1)), Child(1) == Child(1), Child.__match_args__

    assert facts(lazy_dataclass.dataclass) == facts(dataclasses.dataclass)


def test_methods_are_generated_once_at_first_use(monkeypatch):
    calls = []
    standard = dataclasses.dataclass
    monkeypatch.setattr(dataclasses, "dataclass", lambda **kw: calls.append(kw) or standard(**kw))

    cls = define(lazy_dataclass.dataclass, FROZEN)
    assert calls == []

    assert len({cls(x=1), cls(x=1)}) == 1
    assert calls == [FROZEN]


def test_threads_may_generate_the_methods_together(monkeypatch):
    cls = define(lazy_dataclass.dataclass, FROZEN)
    together, points = threading.Barrier(4, timeout=60), []
    standard = dataclasses.dataclass

    def wait_for_the_others(**options):
        together.wait()
        return standard(**options)

    monkeypatch.setattr(dataclasses, "dataclass", wait_for_the_others)
    threads = [threading.Thread(target=lambda: points.append(cls(x=1))) for _ in range(4)]

    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert points == [cls(x=1)] * 4
