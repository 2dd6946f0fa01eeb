"""Models with several kinds of keys, and tasks whose body is the test's."""

from django.db import models

from django_mqlite import task

body = None


class Table(models.Model):
    class Meta:
        abstract = True
        app_label = "loops"

    def __str__(self):
        return str(self.pk)


class Reader(Table):
    name = models.TextField(default="")
    campaign = models.IntegerField(default=1)
    credit = models.IntegerField(default=0)

    class Meta(Table.Meta):
        ordering = ("-name",)


class Token(Table):
    id = models.UUIDField(primary_key=True)


class Moment(Table):
    at = models.DateTimeField(primary_key=True)


class Seat(Table):
    pk = models.CompositePrimaryKey("row", "number")
    row = models.TextField()
    number = models.IntegerField()


@task(takes_context=True)
def plain(context, *arguments):
    return body(context)


@task(takes_context=True)
async def coroutine(context):
    return await body(context)


@task(takes_context=True, atomic=True)
def in_transaction(context):
    return body(context)


@task
def follow_up(number):
    return number
