"""An optional app that runs Celery's tasks, with the database as their broker.

Celery remains the API, and its tracer runs inside our worker. `tests/private_apis/test_celery.py`
lists the parts of Celery that the app relies on.

1. `transport.py` receives what Celery publishes, and `sending/` stores it in the format of
   `envelope.py`. `beat.py` turns `beat_schedule` into schedules, and `reserved_ticks.py` shares
   them with `celery beat`.
2. `running/handler.py` decides whether the task may start, and `running/tracer.py` runs it.
3. After the task's body, `runs.py` collects what Celery publishes and what `backend.py` stores, and
   writes it in one transaction with the completion. The tracer calls the project's code in between,
   so the transaction cannot simply stay open. A task that succeeds keeps its result in its message.
   It is settled in the worker's ordinary batch, with its successors and its chord's count.
4. In `results/chords.py`, a chord's last member enqueues a *join* message, which sends the body.
5. Triggers write an *end record* for each end that the tracer does not see, such as a discard.
   `results/sweep.py` passes it on to the result backend, and a *report* message calls the errbacks.

`results/other_backends.py` adapts steps 3 to 5 to the result backends of other packages.

`command/` puts our worker inside `celery worker`, whose other commands find the transport through
`plugin.py`. Its children always come from the fork server, so that they inherit what the receivers
of `worker_init` have set up; sending that signal again in each child would repeat its effects.
`monitoring/` answers `inspect` and revoke(); a *node* is Celery's word for a named worker.
"""

from .exceptions import NotSupported

__all__ = ["NotSupported"]
