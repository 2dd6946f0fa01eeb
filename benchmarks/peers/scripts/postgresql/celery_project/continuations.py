"""Time chains and chords. The arguments are the store and the worker's command."""

import sys
import time
from statistics import median
from types import SimpleNamespace

from celery import chain, chord
from flows.__main__ import TIMEOUT, running_worker

from .measuring import check, main, numbers, take, wait_for
from .tasks import add_one, runs, total

WARM_UP = 50


def chain_seconds(size):
    links, called = take(size), time.monotonic()
    result = chain(add_one.s() for _ in links).delay(links[0])
    spent = wait_for(links) - called
    check(result.get(timeout=TIMEOUT) == links[-1] + 1, "the chain has a wrong result")
    return spent


def chord_seconds(size):
    members, body, called = take(size), next(numbers), time.monotonic()
    result = chord([add_one.s(number) for number in members])(total.s(body))
    spent = wait_for([body]) - called
    check(result.get(timeout=TIMEOUT) == sum(members) + size, "the chord has a wrong sum")
    return spent


def measure(store, command):
    """Yield columns and their figures."""
    with running_worker(SimpleNamespace(worker=command)):
        chord_seconds(WARM_UP)
        yield "chain of 50", median(chain_seconds(50) for _ in range(5))
        yield "chord of 1,000", chord_seconds(1_000)
    check(set(runs[: next(numbers)]) == {1}, "a task has not run exactly once")


if __name__ == "__main__":
    main(measure, *sys.argv[1:])
