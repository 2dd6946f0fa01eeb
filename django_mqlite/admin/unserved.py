"""One notice for all the queues that lack a worker for the same reason."""

from collections import defaultdict
from collections.abc import Iterator, Mapping

QUEUE_FLAG = "-Q {}`"
"""The end of the command that starts Celery's worker, which accepts a list of queues."""


def by_cause(reports: Mapping[str, str]) -> Iterator[tuple[list[str], str]]:
    """Yield the queues whose reports have the same cause and advice, with that text.

    The first sentence of each report is dropped: it only states that the queue has no worker.
    """
    queues, blank = defaultdict[str, list[str]](list), QUEUE_FLAG.format("")
    for queue, report in sorted(reports.items()):
        queues[report.partition(". ")[2].replace(QUEUE_FLAG.format(queue), blank)].append(queue)
    for text, names in queues.items():
        yield names, text.replace(blank, QUEUE_FLAG.format(",".join(names)))
