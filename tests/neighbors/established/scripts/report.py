"""Print the rows of the site and its packages."""

from auditlog.models import LogEntry
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django_db_logger.models import StatusLog
from import_export.resources import modelresource_factory
from reversion.models import Version
from silk.models import Request

from ..models import Book


def run():
    print(modelresource_factory(Book)().export(Book.objects.order_by("pk")).csv)
    print("history:", sorted(Book.history.values_list("title", "price", "history_type")))
    print("versions:", sorted(Version.objects.values_list("object_repr", flat=True)))
    print("audited:", LogEntry.objects.get_for_model(Book).count())
    print("logged:", sorted(StatusLog.objects.values_list("msg", flat=True)))
    print("profiled:", sorted(Request.objects.values_list("method", "path")))
    Book.objects.count()
    with CaptureQueriesContext(connection) as queries:
        Book.objects.count()
    print("cached:", not queries)
