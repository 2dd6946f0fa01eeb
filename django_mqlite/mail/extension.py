"""The hooks through which the core sends mail."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from importlib import import_module

from ..extensions.base import ShutdownEvents, TaskKind
from ..handlers import Handler
from ..message.mail import MAIL, require_mail_queue
from ..models import Message
from .mailers import mail_queues
lazy from . import sending

import_module(f"{__package__}.checks")  # registers them, even if all imports are lazy


class MailExtension(TaskKind):
    label = "mqlite_mail"
    content_type = MAIL
    queue_setting = "the email settings"

    def queues(self) -> list[str]:
        return mail_queues()

    def handler_of(self, message: Message) -> Handler:
        return Handler(queue=message.queue, function=sending.send_stored_mail)

    def check_rescheduled(self, using: str, messages: Sequence[Message]) -> None:
        for message in messages:
            if message.content_type == MAIL:
                require_mail_queue(message.queue, f"#{message.pk}")

    def serving(self, worker: str, shutdown: ShutdownEvents) -> AbstractContextManager[None]:
        return sending.servers.remembered()
