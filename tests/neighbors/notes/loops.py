"""Loops whose first attempt fails at note 3. Each visit adds 1 to a note's `object_id`."""

from asgiref.sync import sync_to_async
from django.db.models import F
from django_tenants.utils import schema_context

from django_mqlite import Retry, task

from .models import Note


def visit(note, *, may_fail):
    if may_fail and note.pk == 3:
        raise Retry(delay=0)
    Note.objects.filter(pk=note.pk).update(object_id=F("object_id") + 1)


@task(takes_context=True)
def in_thread(context, atomic):
    notes = context.iterate(Note.objects.all(), atomic=atomic)
    notes.each(lambda note: visit(note, may_fail=context.attempt == 1))


@task(takes_context=True)
async def in_coroutine(context):
    async for note in context.iterate(Note.objects.all()):
        await sync_to_async(visit)(note, may_fail=context.attempt == 1)


@task(takes_context=True)
def in_each_tenant(context, schemas):
    """The second attempt meets the tenants in another order, as a query without one may."""
    for schema in schemas if context.attempt == 1 else reversed(schemas):
        with schema_context(schema):
            for note in context.iterate(Note.objects.all()):
                visit(note, may_fail=context.attempt == 1 and schema == schemas[-1])
