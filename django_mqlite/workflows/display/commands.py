"""The hooks for `mqlite show`, and for the commands that act on a run."""

from functools import partial

from ...management.cli.hooks import CommandHooks
from ..events import cancel, send
from ..recovery.doubts import doubts_of
from ..recovery.resuming import resume
from .timeline_text import show


class RunCommandHooks(CommandHooks):
    show = staticmethod(show)
    send_event = staticmethod(send)
    cancel_run = staticmethod(partial(cancel, resume=True))
    doubts_of = staticmethod(doubts_of)
    resume_run = staticmethod(resume)
