"""The timeout in a workflow, which starts over with each step."""

from ...queue.delivery.state import Delivery


def restart_timeout(delivery: Delivery) -> None:
    """Give the code that follows the full timeout. Raises TimeoutError if it has expired."""
    if delivery.timer.timeout_ms is not None:
        if delivery.timer.is_overdue:
            raise delivery.timer.error()
        delivery.restart_timeout()
