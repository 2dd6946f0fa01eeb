"""How long do reading requests of eight clients take under ATOMIC_REQUESTS?"""

import time
from concurrent.futures import ThreadPoolExecutor

from django.db import connection
from django.http import HttpRequest, HttpResponse
from django.test import Client, override_settings
from django.urls import path

from benchmarks.measure import Row, percentiles, timed
from django_mqlite.models import Queue

DEFERRED_READS = "django_mqlite.middleware.DeferredReadsMiddleware"
SETUPS = {
    "without ATOMIC_REQUESTS": (False, []),
    "ATOMIC_REQUESTS": (True, []),
    "ATOMIC_REQUESTS and DeferredReadsMiddleware": (True, [DEFERRED_READS]),
}


def view(request: HttpRequest) -> HttpResponse:
    time.sleep(0.02)  # as if it called another service
    return HttpResponse(Queue.objects.count())


urlpatterns = [path("", view)]


def run() -> list[Row]:
    rows: list[Row] = []
    for name, (is_atomic, middleware) in SETUPS.items():
        connection.settings_dict["ATOMIC_REQUESTS"] = is_atomic
        with (
            override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=middleware),
            ThreadPoolExecutor(8) as clients,
        ):
            times = clients.map(lambda _: timed(lambda: Client().get("/"))[0] / 1_000, range(200))
            rows.append({"name": name, **percentiles(list(times))})
    return rows
