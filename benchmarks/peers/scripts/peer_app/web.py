"""A web process. The arguments are a number of requests and the views; it prints its figures.

A view is a name such as `read`, `idle read` or `asgi read`.
"""

import time

started = time.perf_counter()
import django

django.setup()
figures = {"setup": (time.perf_counter() - started) * 1_000}

PAUSE = 1.2


def over_wsgi(view, requests, *, is_idle):
    """Return the seconds of each request."""
    from contextlib import closing
    from wsgiref.util import setup_testing_defaults

    from django.core.handlers.wsgi import WSGIHandler

    application, times = WSGIHandler(), []
    for _ in range(3 if is_idle else requests):
        if is_idle:
            time.sleep(PAUSE)
        environ = {"HTTP_HOST": "testserver", "PATH_INFO": f"/{view}"}
        setup_testing_defaults(environ)
        started = time.perf_counter()
        with closing(application(environ, lambda *_: None)) as response:
            check(view, response.status_code)
        times.append(time.perf_counter() - started)
    return times


async def over_asgi(view, requests):
    import asyncio

    from django.core.handlers.asgi import ASGIHandler

    application, times = ASGIHandler(), []
    headers = [(b"host", b"testserver")]
    for _ in range(requests):
        scope = {"type": "http", "method": "GET", "path": f"/{view}", "headers": headers}
        received, sent = asyncio.Queue(), asyncio.Queue()
        received.put_nowait({"type": "http.request"})
        started = time.perf_counter()
        await application(scope, received.get, sent.put)
        times.append(time.perf_counter() - started)
        check(view, sent.get_nowait()["status"])
    return times


def check(view, status):
    if status != 200:
        raise SystemExit(f"/{view} returned the status {status}.")


def main():
    import asyncio
    import json
    import statistics
    import sys

    import psutil

    requests, *names = sys.argv[1:]
    for name in names:  # not in turns: a server that ends one session delays the next request
        way, _, view = name.rpartition(" ")
        if way == "asgi":
            times = asyncio.run(over_asgi(view, int(requests)))
        else:
            times = over_wsgi(view, int(requests), is_idle=way == "idle")
            figures["web memory"] = psutil.Process().memory_full_info().pss / 1e6
        figures[name] = statistics.median(times) * 1_000
    print(json.dumps(figures))


main()
