"""Run the most frequent statements on one cursor of psycopg instead of a new one of Django.

Creating and wrapping a cursor costs about as much as all other Python code of an enqueue.
"""

from typing import Any


class ReusedCursor:
    """A cursor of the driver. It prepares statements only on a service connection without a pooler.

    Elsewhere, a prepared statement could vanish: the project may reset its own sessions, and a
    pooler may send the next statement to another session.
    """

    def __init__(self, driver: Any, *, is_service: bool) -> None:
        import psycopg  # noqa: PLC0415 - the checks import this module on SQLite too

        self.driver = driver
        self._prepares = is_service and is_direct(driver)
        self.cursor: Any = psycopg.Cursor(driver) if self._prepares else driver.cursor()

    def execute(self, sql: str, params: dict[str, Any]) -> tuple[list[Any], int]:
        """Execute a statement that returns rows; return them and their number."""
        cursor, threshold = self.cursor, self.driver.prepare_threshold
        if self._prepares:
            self.driver.prepare_threshold = 0
        try:
            cursor.execute(sql, params)
        finally:
            self.driver.prepare_threshold = threshold
        result = cursor.fetchall(), cursor.rowcount
        cursor.pgresult.clear()  # or it would keep a copy of the bodies
        return result


def is_direct(driver: Any) -> bool:
    """Return whether the connection reaches the server without a pooler.

    A pooler gives its client an invented process id, which differs from that of the real session.
    """
    return bool(session_id(driver) == driver.info.backend_pid)


def session_id(driver: Any) -> int:
    """Return the id of the server process that runs this statement."""
    ((pid,),) = driver.execute("SELECT pg_backend_pid()", prepare=False)
    return int(pid)
