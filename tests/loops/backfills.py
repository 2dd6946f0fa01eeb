"""Loops for real workers. Each visit adds 1 to `delivery_count` of a row of Effect."""

import asyncio
import time
from pathlib import Path

from django.db.models import F

from django_mqlite import task
from tests.support.worker_app.models import Effect


def visit(directory, number):
    """Count the visit, unless the row is bad. Rows above the number in `quick` are slow."""
    if Path(directory, f"bad-{number}").exists():
        raise ValueError("bad row")
    Effect.objects.filter(pk=number).update(delivery_count=F("delivery_count") + 1)
    return 0.02 if number > int(Path(directory, "quick").readlink().name) else 0


@task(takes_context=True)
def backfill(context, directory, atomic=False):
    def change(row):
        while Path(directory, f"hang-{row.pk}").exists():
            Path(directory, "hanging").touch()
            time.sleep(600)
        time.sleep(visit(directory, row.pk))

    context.iterate(Effect.objects.all(), atomic=atomic).each(change)


@task(takes_context=True)
async def abackfill(context, directory):
    async for row in context.iterate(Effect.objects.all()):
        if Path(directory, f"hang-{row.pk}").exists():  # noqa: ASYNC240
            Path(directory, "hanging").touch()  # noqa: ASYNC240
            await asyncio.sleep(600)
        await Effect.objects.filter(pk=row.pk).aupdate(delivery_count=F("delivery_count") + 1)
        await asyncio.sleep(0.02 if row.pk > int(Path(directory, "quick").readlink().name) else 0)  # noqa: ASYNC240
