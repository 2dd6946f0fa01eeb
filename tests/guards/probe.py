"""Print what a program can see of its start, wait for input, and end as the input says."""

import atexit
import json
import os
import signal
import sys
from pathlib import Path

import psutil

facts = {
    "arguments": [sys.argv, sys.orig_argv, sys.modules["__main__"].__spec__.name],
    "environment": dict(os.environ),
    "paths": [str(Path.cwd()), *sys.path],
    "flags": [*sys.flags, sys.stdout.write_through, sys.stdout.encoding, sys.stdout.seekable()],
    "signals": [str(signal.getsignal(number)) for number in signal.Signals],
    "resources": [psutil.Process().num_fds(), psutil.Process().num_threads()],
}
atexit.register(print, "at exit")
print(json.dumps(facts), flush=True)
sys.exit(int(input()))
