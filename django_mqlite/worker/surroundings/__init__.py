"""The surroundings of an attempt, in the order in which it meets the files.

1. Before the call, `context.py` gives it a clean context, with the clients of `cache_clients.py`.
   `sync_threads.py` adds a thread for the synchronous calls of async code, and `log_capture.py`
   collects its log records.
2. If the call can be interrupted, `activity.py` tracks its queries, subprocesses and asyncio tasks.
   `forks.py` ends the processes that it forks. An interruption waits for one of `safe_moments.py`,
   or replaces the error in `cancelled_queries.py`.
3. When it connects, `handler_connections.py` prepares the connection. On PostgreSQL,
   `spare_sessions.py` reuses a session, unless `reuse_fallback.py` has turned that off.
4. On SQLite, `sqlite_calls.py` keeps other threads off a busy connection, `write_lock.py` waits for
   other writers, and `log_handlers.py` prevents a deadlock with logging.
5. After the call, `cleanup.py` rolls back what it has left open, and `sqlite_cursors.py` closes its
   cursors. Connections that go stale afterwards are closed before the next call.

`../running/` imports this package, which knows neither the pool nor the result.
"""
