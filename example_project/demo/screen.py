"""The output of the demo: progress bars on a terminal, lines of text elsewhere."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from prettytable import PrettyTable
from tqdm import tqdm

from django_mqlite.models import DeadLetter

from .accounts import Account
from .books import order_of

SHOWN_FAILED_TASKS = 5
BAR = "{desc:<14}|{bar:40}| {n_fmt}/{total_fmt}"


class Screen:
    def __init__(self) -> None:
        self._bars: dict[str, tqdm] = {}
        self._quarters: dict[str, int] = {}

    @contextmanager
    def bars(self) -> Iterator[None]:
        try:
            yield
        finally:
            for bar in self._bars.values():
                bar.close()

    def say(self, text: str) -> None:
        tqdm.write(text)  # above the bars
        sys.stdout.flush()

    def show_progress(self, label: str, count: int, *, total: int) -> None:
        """Show that `count` of `total` are done."""
        if sys.stdout.isatty():
            if label not in self._bars:
                self._bars[label] = tqdm(desc=label, total=total, bar_format=BAR, file=sys.stdout)
            self._bars[label].n = count
            self._bars[label].refresh()
        elif (quarter := 4 * count // total) > self._quarters.get(label, 0):
            self._quarters[label] = quarter
            self.say(f"  {label}: {count} of {total}")

    def list_failed_tasks(self, calls: Sequence[DeadLetter]) -> None:
        table = PrettyTable(["id", "task", "attempts", "last error"], align="l")
        for call in calls[:SHOWN_FAILED_TASKS]:
            task = f"accept(order_id={order_of(call)})"
            error = call.errors[-1]["message"] if call.errors else ""
            table.add_row([call.pk, task, call.delivery_count, error])
        self.say(table.get_string())
        if len(calls) > SHOWN_FAILED_TASKS:
            self.say(f"  … and {len(calls) - SHOWN_FAILED_TASKS} more")

    def show_account(self, account: Account) -> None:
        table = PrettyTable(["the account", ""], align="l")
        table.align[""] = "r"
        for name, count in [
            ("placed", account.placed),
            ("rolled back", account.rolled_back),
            ("handled", account.handled),
            ("handled twice", account.handled_twice),
            ("failed", account.failed),
            ("retried", account.retried),
            ("shipped", account.shipped),
            ("refunded", account.refunded),
            ("lost", account.lost),
            ("tasks without an order", account.tasks_without_order),
        ]:
            table.add_row([name, f"{count:,}"])
        self.say(table.get_string())
        for fault in account.faults:
            self.say(f"Error: {fault}")
        if not account.faults:
            self.say("Every order is accounted for.")
