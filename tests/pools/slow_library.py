"""A library with a slow import. Like NumPy, it refuses to be imported twice in one process."""

import subprocess
import sys

from tests.celery.workers.project import file, note
from tests.support.worker_app.waiting import wait_for

if hasattr(sys, "has_slow_library"):
    raise ImportError("cannot load module more than once per process")
sys.has_slow_library = True

with subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE) as helper:
    note("importing")
    wait_for(file("imported"))
    helper.communicate(b"\n")
if helper.returncode:
    raise ImportError("the helper has failed")
