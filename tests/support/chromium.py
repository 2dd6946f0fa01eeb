"""The system's Chromium, and the arguments with which the tests start it."""

import os
import shutil

CHROMIUM = os.environ.get("MQLITE_TEST_CHROMIUM") or shutil.which("chromium") or ""
ARGUMENTS = [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
