"""How fast does send_mass_mail() send over TLS with a 20 ms round trip, with the queue and without?

The time runs from the call until the server has accepted the last mail. The worker is already
running. Each round takes Django's own backend about three minutes.
"""

import os
import subprocess
import sys
from collections import Counter
from subprocess import Popen

from benchmarks.mail.server import Server, running_server, write_certificate
from benchmarks.measure import Row
from benchmarks.peers.rounds import ROUNDS, cells
from benchmarks.processes import ROOT, count_workers, running_worker, wait_until
from benchmarks.settings import DIRECTORY
from django_mqlite.extensions.mail import MAIL_BACKEND
from django_mqlite.models import Message

MAILS = int(os.environ.get("MQLITE_BENCHMARK_BACKLOG", "2000"))
RECIPIENTS = [f"customer{number}@example.com" for number in range(MAILS)]
CERTIFICATE = DIRECTORY / "smtp.pem"
SMTP_BACKEND = "django.core.mail.backends.smtp.EmailBackend"

TIME, RATIO = "all sent, s", "times as fast"
DECIMALS = {TIME: 2, RATIO: 2, "the call, s": 2, "logins": 0, "connections at once": 0}


def run() -> list[Row]:
    write_certificate(CERTIFICATE)
    os.environ["SSL_CERT_FILE"] = str(CERTIFICATE)
    os.environ["DJANGO_SETTINGS_MODULE"] = "benchmarks.mail.settings"  # of the subprocesses
    direct, queued = [], []
    for _ in range(ROUNDS):
        direct.append(measure(SMTP_BACKEND))
        figures = measure(MAIL_BACKEND)
        queued.append(figures | {RATIO: direct[-1][TIME] / figures[TIME]})
    return [
        {"name": "Django's SMTP backend", **cells(direct, DECIMALS)},
        {"name": "django-mqlite", **cells(queued, DECIMALS)},
    ]


def measure(backend: str) -> dict[str, float]:
    """Send the mails to a new server; exit unless each has arrived exactly once."""
    with running_server(CERTIFICATE) as server:
        os.environ["MQLITE_BENCHMARK_MAIL_BACKEND"] = backend
        os.environ["MQLITE_BENCHMARK_MAIL_PORT"] = str(server.port)
        started_at, returned_at = send_queued(server) if backend == MAIL_BACKEND else send()
    expected = Counter(RECIPIENTS)
    if server.copies != expected:
        missing, extra = (expected - server.copies).total(), (server.copies - expected).total()
        raise SystemExit(f"{missing} of {MAILS} mails are missing, and {extra} are duplicates.")
    return {
        TIME: server.last_accepted_at - started_at,
        "the call, s": returned_at - started_at,
        "logins": server.logins,
        "connections at once": server.most_connections,
    }


def send() -> list[float]:
    """Call send_mass_mail() in a new process; return the times of its start and its end."""
    command = [sys.executable, "-m", "benchmarks.mail.sender"]
    times = subprocess.check_output(command, cwd=ROOT, input="\n".join(RECIPIENTS), text=True)
    return list(map(float, times.split()))


def send_queued(server: Server) -> list[float]:
    """Do the same beside a worker, and wait until no mail is left that it could send again."""
    migrate = [sys.executable, "-m", "django", "migrate", "--verbosity=0", "--skip-checks"]
    subprocess.run(migrate, cwd=ROOT, check=True)  # creates the queue
    with running_worker() as worker:
        wait_until(count_workers, worker)
        times = send()
        while len(server.copies) < MAILS:
            wait_for_next_mail(server, worker)
        wait_until(lambda: not Message.objects.exists(), worker)
    return times


def wait_for_next_mail(server: Server, worker: Popen[str]) -> None:
    """Wait for one mail at a time, because all of them may outlast the timeout of wait_until()."""
    count = min(len(server.copies) + 1, MAILS)
    wait_until(lambda: len(server.copies) >= count, worker)
