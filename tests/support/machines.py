"""Let a process act as if it ran on a machine of another name."""

import os
import socket
import time

MACHINE = "MQLITE_TEST_MACHINE"
CLOCK_ERROR = "MQLITE_TEST_CLOCK_ERROR"
"""The seconds by which the clock of the machine is ahead."""


def be_on_machine() -> None:
    """Take the name in the environment, if any, and know nothing of other processes.

    Call it before the process registers. Processes of one machine do not see each other either, so
    that only leases decide.
    """
    name = os.environ.get(MACHINE)
    if name is None:
        return
    from django_mqlite.utils import process_identity  # noqa: PLC0415 - after setup

    socket.gethostname = lambda: name
    process_identity.boot_id = lambda: f"boot of {name}"
    process_identity.ProcessIdentity.is_dead = lambda self, *, seen_at: False
    time_ns, error_ns = time.time_ns, int(os.environ.get(CLOCK_ERROR, "0")) * 10**9
    time.time_ns = lambda: time_ns() + error_ns
