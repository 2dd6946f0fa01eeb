"""A wrapper of queries, with which Saleor reports those that it has not allowed."""

from django.db import connection


def watched(function):
    """Return the result of the function, and the statements that a wrapper has seen."""
    statements = []

    def watch(execute, sql, *arguments):
        statements.append(sql)
        return execute(sql, *arguments)

    with connection.execute_wrapper(watch):
        return function(), statements
