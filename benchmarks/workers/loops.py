"""How long does a loop of `context.iterate()` take, compared with the same over `iterator()`?

Both run in a real worker, over 100,000 users, or fewer if each is written.
"""

import statistics
import time
import tracemalloc
from collections.abc import Callable
from itertools import batched
from typing import Any

from django.contrib.auth.models import User
from django.db import connection, transaction

from benchmarks.measure import ROUNDS, Row
from benchmarks.processes import running_worker
from django_mqlite import task

ROWS, LISTED, WRITTEN = 100_000, 20_000, 500


def skip(user: User) -> None:
    pass


def update(user: User) -> None:
    User.objects.filter(pk=user.pk).update(first_name=str(time.time_ns()))


def update_all(users: list[User]) -> None:
    User.objects.filter(pk__in=[user.pk for user in users]).update(first_name=str(time.time_ns()))


CASES: dict[str, tuple[int, Callable[[Any], None], dict[str, Any]]] = {
    "an empty body": (ROWS, skip, {}),
    "an empty body, 100 rows": (100, skip, {}),
    "an update of each row": (WRITTEN, update, {}),
    "an update of each list of 500": (LISTED, update_all, {"size": 500}),
    "atomic, an update of each row": (WRITTEN, update, {"atomic": True}),
    "atomic, an update of each list of 500": (LISTED, update_all, {"atomic": True, "size": 500}),
}


@task(takes_context=True)
def seconds_of(context: Any, case: str, *, resumes: bool) -> float:
    rows, function, options = CASES[case]
    users, started = User.objects.filter(pk__lte=rows), time.perf_counter()
    if resumes:
        context.iterate(users, **options).each(function)
    else:
        call = transaction.atomic(function) if options.get("atomic") else function
        items, size = users.iterator(), options.get("size")
        for item in batched(items, size, strict=False) if size else items:
            call(item)
    return time.perf_counter() - started


@task(takes_context=True)
def peak_bytes(context: Any, rows: int) -> int:
    tracemalloc.start()
    context.iterate(User.objects.filter(pk__lte=rows)).each(skip)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return peak


def run() -> list[Row]:
    User.objects.bulk_create(User(pk=n, username=f"user-{n}") for n in range(1, ROWS + 1))
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE auth_user")  # as autovacuum does soon after an import
    with running_worker("--queues=default"):
        times = [compare(case) for case in CASES]
        peaks = {rows: peak_bytes.enqueue(rows).wait().return_value for rows in (ROWS // 10, ROWS)}
    print(*(f"peak for {rows:,} rows: {peak / 1e6:.1f} MB" for rows, peak in peaks.items()))
    return times


def compare(case: str) -> Row:
    pairs = [
        [seconds_of.enqueue(case, resumes=resumes).wait().return_value for resumes in (False, True)]
        for _ in range(ROUNDS)
    ]
    return {
        "name": case,
        "µs per row": round(statistics.median(own for _, own in pairs) / CASES[case][0] * 1e6, 1),
        "ratio": round(statistics.median(own / plain for plain, own in pairs), 2),
    }
