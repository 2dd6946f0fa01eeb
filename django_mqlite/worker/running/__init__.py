"""The path of an attempt, in the order in which it meets the files.

1. The pool. `local_pool.py` sets it up, and `pool.py` is what the main loop sees of it. A claimed
   message may wait in its `Prefetch`, and `lease_renewal.py` renews its lease from the claim on.
   `thread_pool.py` gives it a thread, which may be that of `main_thread.py` or `event_loop.py`.
2. The attempt. `executor.py` has all of it, from the lookup of the handler to the cleanup. It calls
   `middleware.py`, `atomic.py`, `lists.py` and `coroutines.py` only for the handlers that need
   them. A task runs in `task_backend/runner.py`.
3. The limits, if the call exceeds one. `watcher.py` notices a timeout or a lost lease, `stacks.py`
   records where the code is, `interrupts.py` stops it, and `timeouts.py` decides its result. After
   a discard or an overrun, `cancellation_leases.py` blocks its group until it stops. At a shutdown,
   `shutdown_timeout.py` stops it, and `late_transactions.py` keeps its transaction from committing.
4. The result. `result.py` turns the return value or the error into an outcome. After the settle,
   `receivers.py` sends the signals.

Its context, connections and subprocesses are in `../surroundings/`.
"""
