"""The effects that tests observe: lines of JSON in the working directory, one file per key."""

import json
import os
import time
from pathlib import Path


def record(key, **facts):
    line = json.dumps({"pid": os.getpid(), "time": time.time(), **facts}, default=str)
    with Path(f"{key}.jsonl").open("ab", buffering=0) as file:
        file.write(f"{line}\n".encode())
