"""The queues of a worker, as logs, commands and the admin show them."""

from collections.abc import Iterable, Mapping


def queue_labels(queues: Iterable[str], threads: Mapping[str, int]) -> list[str]:
    """Return the queues as `--queues` spells them: `mail:2` has two threads of its own."""
    return [f"{queue}:{threads[queue]}" if queue in threads else queue for queue in queues]
