"""A serializer that signs pickles, and a value that JSON cannot store."""

import hmac
import pickle
from dataclasses import dataclass
from pathlib import Path

CONTENT_TYPE = "application/x-signed"
KEY = b"first key"


@dataclass(frozen=True)
class Scan:
    path: Path = Path("/scans/tax.pdf")
    pages: tuple = (1, 2)


def dumps(value):
    data = pickle.dumps(value)
    return data + hmac.digest(KEY, data, "sha256")


def loads(payload):
    data, digest = payload[:-32], payload[-32:]
    if digest != hmac.digest(KEY, data, "sha256"):
        raise PermissionError(f"{payload} is forged")
    return pickle.loads(data)
