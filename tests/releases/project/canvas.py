"""The Celery app of a later version of the project. Each task prints its argument."""

import os

from celery import Celery

app = Celery("project", broker="mqlite://", backend="mqlite://")
if "MQLITE_TEST_VERSION_0_6" in os.environ:
    app.conf.accept_content = ["json", "pickle"]


@app.task
def double(number):
    os.write(1, f"celery double {number}\n".encode())
    return 2 * number


@app.task
def collect(numbers):
    os.write(1, f"celery collect {numbers}\n".encode())
