import json
from pathlib import Path

from django.core.mail.backends.base import BaseEmailBackend
from django.db import connection

OUTBOX = Path("outbox.jsonl")


class OutboxBackend(BaseEmailBackend):
    """Append each mail to a file, with the schema that is active when it is sent."""

    def send_messages(self, messages):
        for mail in messages:
            facts = {"to": mail.recipients(), "subject": mail.subject, "body": mail.body}
            with OUTBOX.open("a") as file:
                file.write(json.dumps({"schema": connection.schema_name, **facts}) + "\n")
        return len(messages)


def sent_mail():
    return [json.loads(line) for line in OUTBOX.read_text().split("\n")[:-1]]
