"""A day in the shop: orders, a killed worker, failed tasks, parcels and refunds."""

import os
import re
import signal
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path
from time import monotonic

import psutil
from django.core.management import call_command
from django.db import connections, transaction
from django.template.defaultfilters import pluralize

from django_mqlite.models import DeadLetter
from django_mqlite.workflows import cancel, send
from example_project.processes import Child, DemoError, Processes

from . import books
from .accounts import Account, Evidence, audit
from .books import QUEUE, RUNS
from .customers import ACCEPTED, Customers, Plan
from .screen import Screen

MAX_ATTEMPTS = 20
"""Attempts to stop the worker between its work and the completion."""


def play(plan: Plan, directory: Path, screen: Screen) -> Account:
    """Run the whole day in a new database; raise DemoError if it fails."""
    call_command("migrate", verbosity=0)
    try:
        with Processes(directory) as processes, screen.bars():
            return Day(plan, processes, screen).play()
    finally:
        connections.close_all()


class Day:
    def __init__(self, plan: Plan, processes: Processes, screen: Screen) -> None:
        self.plan = plan
        self.processes = processes
        self.screen = screen
        self.wishes = books.wishes_for(plan)

    def play(self) -> Account:
        stock = books.stock()
        self._open()
        workers = [self._start_worker(1), self._start_worker(2)]
        running = self._kill(workers.pop(0))
        workers.append(self._start_worker(3))
        self._order(len(self.wishes))
        self._recover(running)
        calls = self._list_failed_tasks()
        self._fix_the_cause()
        retried = self._retry()
        packed, cancelled = self._pack_and_cancel()
        self._close(workers)
        return audit(
            Evidence(
                plan=self.plan,
                answers=self.customers.answers,
                unexpected_errors=self.customers.unexpected_errors,
                order_ids=books.order_ids(),
                payments=books.payments(),
                tasks=books.tasks(),
                handlings=books.handlings(),
                fulfillments=books.fulfillments(),
                taken_from_stock=stock - books.stock(),
                victim=running[0].worker,
                run_by_victim={task.reference for task in running},
                failed_tasks=books.errors_by_reference(calls),
                retried=retried,
                packed=packed,
                cancelled=cancelled,
            )
        )

    def _open(self) -> None:
        """Start the shop, and build up a backlog before the first worker starts."""
        self.shop = self.processes.start("shop", "example_project.web", "--port", "0")
        self.processes.wait_until(lambda: _port(self.shop) > 0, what="the shop to open")
        self.customers = Customers(_port(self.shop))
        self.screen.say(f"The shop is open. The customers place {self.plan.orders} orders.")
        self._order(len(self.wishes) // 2)
        self._wait(lambda: self._accepted >= self.plan.orders // 3, "the first third of the orders")

    def _order(self, number: int) -> None:
        """Let the customers place the next `number` orders."""
        self.customers.start(self.wishes[:number])
        del self.wishes[:number]

    def _start_worker(self, number: int) -> Child:
        command = ["example_project.manage", "runworker", "--queues", f"{QUEUE},{RUNS}"]
        worker = self.processes.start(f"worker {number}", *command)
        self.screen.say(f"Worker {number} starts.")
        return worker

    def _kill(self, victim: Child) -> Sequence[books.RunningTask]:
        """Kill the worker while it runs tasks, and return those.

        If possible, kill it between the work and the completion, so that an order is handled twice.
        If the workers are idle, place more orders.
        """
        self._wait(lambda: books.handled() >= self.plan.orders // 4, "a quarter to be handled")
        attempts, process = 0, victim.process
        while True:
            self._wait(
                lambda: bool(books.running_in(process.pid)) or self._is_idle(),
                f"{victim.name} to run a task",
                every=0.002,
            )
            if self._is_idle():
                if not self.wishes:
                    raise DemoError("Every order was handled before a worker could be killed.")
                self._order(self.plan.orders // 10)
            held = _freeze(process)
            attempts += 1
            is_last_chance = attempts >= MAX_ATTEMPTS or not self.wishes
            if any(task.is_handled for task in held) or (held and is_last_chance):
                break
            process.resume()
        process.kill()
        victim.popen.wait()
        self.processes.forget(victim)
        done = sum(task.is_handled for task in held)
        self.screen.say(
            f"{victim.name.capitalize()} is killed. It was running {len(held)} "
            f"task{pluralize(held)}; {done} had already written to the database."
        )
        return held

    def _recover(self, running: Sequence[books.RunningTask]) -> None:
        """Let the other workers finish all tasks, including those of the killed worker."""
        killed = monotonic()
        references = [task.reference for task in running]
        self._wait(
            lambda: books.are_finished(references), "the tasks of the killed worker to run again"
        )
        self.screen.say(f"Other workers finished its tasks {monotonic() - killed:.1f} s later.")
        self._wait(
            lambda: self.customers.are_done and books.is_drained(),
            "the workers to handle the rest",
        )

    def _list_failed_tasks(self) -> list[DeadLetter]:
        self.screen.say("The queue is empty. These tasks have failed:")
        calls = DeadLetter.objects.peek(QUEUE, limit=self.plan.orders)
        self.screen.list_failed_tasks(calls)
        return calls

    def _fix_the_cause(self) -> None:
        corrected = books.correct_cards()
        self.screen.say(f"{corrected} customers correct their declined cards.")

    def _retry(self) -> int:
        retried = DeadLetter.objects.filter(queue=QUEUE).retry()
        self.screen.say(f"{retried} failed tasks are retried.")
        self._wait(books.is_drained, "the retried tasks to be handled")
        return retried

    def _pack_and_cancel(self) -> tuple[set[str], set[str]]:
        """Pack one order in 10 and cancel one in 50; return the references of both kinds."""
        self._wait(books.are_runs_at_rest, "the workflows to charge the cards")
        runs = books.run_ids()
        self.screen.say(f"{len(runs)} workflows have charged a card, and wait without a thread.")
        with transaction.atomic():
            packed = {ref for ref in list(runs)[::10] if send(runs[ref], "packed")}
            cancelled = {ref for ref in list(runs)[49::50] if cancel(runs[ref])}
        self.screen.say(f"{len(packed)} orders are packed, and {len(cancelled)} are cancelled.")
        ended = len(packed) + len(cancelled)
        self._wait(lambda: books.are_runs_at_rest(ended=ended), "the workflows to ship and refund")
        return packed, cancelled

    def _close(self, workers: list[Child]) -> None:
        for worker in workers:
            worker.terminate()
        for worker in workers:
            # SIGTERM ends a worker at once before its signal handlers are installed.
            if (code := _code_of(worker)) not in (0, -signal.SIGTERM, signal.SIGTERM):
                raise DemoError(f"{worker.name} ended with {code} on SIGTERM.\n{worker.tail()}")
            self.processes.forget(worker)

    def _wait(self, condition: Callable[[], bool], what: str, *, every: float = 0.1) -> None:
        """Wait for the condition, and show the progress."""

        def check() -> bool:
            if self.customers.unexpected_errors:
                raise DemoError("\n".join([*self.customers.unexpected_errors, self.shop.tail()]))
            self.screen.show_progress("placed", self._accepted, total=self.plan.orders)
            self.screen.show_progress("handled", books.handled(), total=self.plan.orders)
            self.screen.show_progress("failed tasks", books.failed(), total=self.plan.poisonous)
            return condition()

        self.processes.wait_until(check, what=what, every=every)

    def _is_idle(self) -> bool:
        """Return True if the workers are idle until the next order."""
        return self.customers.are_done and not books.at_work()

    @property
    def _accepted(self) -> int:
        return self.customers.count(ACCEPTED)


def _port(shop: Child) -> int:
    """Return the port of the shop, or 0 if it is not listening yet."""
    match = re.search(r"serving http://127\.0\.0\.1:(\d+)/", shop.output())
    return int(match[1]) if match else 0


def _freeze(worker: psutil.Process) -> list[books.RunningTask]:
    """Stop the process and return its tasks, or none if a commit may be about to end them."""
    worker.suspend()
    if psutil.POSIX:  # suspend() has only sent the signal
        _, status = os.waitpid(worker.pid, os.WUNTRACED)
        if not os.WIFSTOPPED(status):
            raise DemoError(f"The worker with pid {worker.pid} ended by itself.")
    return [] if books.is_settling(worker.pid) else books.running_in(worker.pid)


def _code_of(worker: Child) -> int | None:
    """Return the exit code, or None if the worker has not ended after 30 seconds."""
    try:
        return worker.popen.wait(timeout=30)
    except subprocess.TimeoutExpired:
        return None
