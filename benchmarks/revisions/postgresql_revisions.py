"""How does this revision compare with MQLITE_BENCHMARK_BEFORE (HEAD~1) on PostgreSQL?"""

from django.db import connection

from benchmarks.measure import Row
from benchmarks.revisions import revisions


def run() -> list[Row]:
    with connection.cursor() as cursor:
        cursor.execute("CREATE DATABASE old")
        cursor.execute("CREATE DATABASE new")
    return revisions.run()
