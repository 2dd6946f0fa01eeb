"""The hooks for `mqlite show`, `mqlite send-event` and `mqlite cancel-run`."""

from ...management.cli.hooks import CommandHooks
from ..events import cancel, send
from .timeline_text import show


class RunCommandHooks(CommandHooks):
    show = staticmethod(show)
    send_event = staticmethod(send)
    cancel_run = staticmethod(cancel)
