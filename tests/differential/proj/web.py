"""The ASGI application and its views."""

import asyncio
from datetime import timedelta
from importlib import import_module

from django.core.asgi import get_asgi_application
from django.db.transaction import non_atomic_requests
from django.http import JsonResponse
from django.urls import path
from health_check.views import HealthCheckView
from structlog.contextvars import get_contextvars

from . import tasks

application = get_asgi_application()


def crash(request, task, key):
    getattr(tasks, task).delay(key)
    raise ValueError("the request is rolled back")


def send_canvas(request, name, key):
    import_module("proj.monitoring").canvas(name, key).delay()
    return JsonResponse(get_contextvars())


def send(request, key):
    return JsonResponse({"id": tasks.note.delay(key).id})


@non_atomic_requests
async def double(request, number):
    result = tasks.add.delay(number, number)
    while result.state != "SUCCESS":  # noqa: ASYNC110 - Celery has nothing to await
        await asyncio.sleep(0.1)
    return JsonResponse({"value": result.result})


PING = ("health_check.contrib.celery.Ping", {"timeout": timedelta(seconds=3), "limit": 1})

urlpatterns = [
    path("crash/<task>/<key>", crash),
    path("canvas/<name>/<key>", send_canvas),
    path("send/<key>", send),
    path("double/<int:number>", double),
    path("health", non_atomic_requests(HealthCheckView.as_view(checks=[PING]))),
]
