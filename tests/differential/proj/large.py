"""An app that would take too long for a probe to import."""

from .events import record

record("large app")
