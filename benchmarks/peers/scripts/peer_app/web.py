"""A web process. The arguments are a number of requests and the views; it prints its figures."""

import time

started = time.perf_counter()
import django

django.setup()
figures = {"setup": (time.perf_counter() - started) * 1_000}


def main():
    import json
    import statistics
    import sys
    from contextlib import closing
    from wsgiref.util import setup_testing_defaults

    import psutil
    from django.core.handlers.wsgi import WSGIHandler

    application = WSGIHandler()

    def milliseconds(view):
        environ = {"HTTP_HOST": "testserver", "PATH_INFO": f"/{view}"}
        setup_testing_defaults(environ)
        started = time.perf_counter()
        with closing(application(environ, lambda *_: None)) as response:
            if response.status_code != 200:
                raise SystemExit(f"/{view} returned the status {response.status_code}.")
        return (time.perf_counter() - started) * 1_000

    requests, *views = sys.argv[1:]
    for view in views:  # not in turns: a server that ends one session delays the next request
        figures[view] = statistics.median(milliseconds(view) for _ in range(int(requests)))
    figures["web memory"] = psutil.Process().memory_full_info().pss / 1e6
    print(json.dumps(figures))


main()
