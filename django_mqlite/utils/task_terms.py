"""The wording of stored failure causes for tasks.

Only text for people changes: rows, signals and JSON keep the stored values. Like the errors beside
them, these texts are not translated.
"""

import re

NAMES = {
    "MaxDeliveryCountExceeded": "no attempts left",
    "LeaseExpired": "worker not responding",
    "LeaseReleased": "released manually",
}
"""Reasons and error classes."""

TEXTS = {
    "its lease expired": "its worker has died or stopped responding",
    "the worker neither settled nor renewed in time": "the worker died, froze or was disconnected",
    "the message was discarded": "the task was discarded",
    "abandoned # times": "attempted # times",
    "the lease of delivery # expired": "the worker of attempt # died or stopped responding",
    "the lease of delivery # was released manually": "attempt # was released manually",
    "the worker of delivery # died": "the worker of attempt # died",
    "delivery # was interrupted, as were # before": "attempt # was interrupted, as were # before",
    "a shutdown interrupted the only delivery": "a shutdown interrupted its only attempt",
    "during delivery #": "during attempt #",
    "while it was active": "while it was ready",
    "while it was deferred": "while it was waiting",
    "its time to live ended before it was handled": "it expired before it could run",
    "the handler was still running when the worker stopped": (
        "it was still running when the worker stopped"
    ),
    "the handler lost its lease and was still running when the worker stopped": (
        "its attempt was cancelled, and was still running when the worker stopped"
    ),
}
"""Descriptions and the texts of errors, with # for each number."""

NUMBER = re.compile(r"[0-9]+|#")


def name_for_task(name: str) -> str:
    """Return a stored reason or error class, with or without its module, as a task shows it."""
    return NAMES.get(name.removeprefix("django_mqlite.exceptions."), name)


def text_for_task(text: str) -> str:
    """Return a stored description or error text as a task shows it. Other texts stay unchanged."""
    shown = TEXTS.get(NUMBER.sub("#", text))
    return shown.replace("#", "{}").format(*NUMBER.findall(text)) if shown else text


def signalled_text_for_task(text: str, attempt: int) -> str:
    """Return the error or description of a signal, which may have prefixes, as a task shows it."""
    text = text.removeprefix(f"delivery {attempt}: ")
    cause = text.removeprefix("interrupted: ")
    return text.removesuffix(cause) + text_for_task(cause)
