"""The mail backend of a later version of the project."""

import json
import os

from django.core.mail.backends.base import BaseEmailBackend


class PrintingBackend(BaseEmailBackend):
    """Print the recipients and the MIME of each mail, as one line of JSON."""

    def send_messages(self, email_messages):
        for email in email_messages:
            sent = [email.recipients(), email.message().as_bytes().decode()]
            os.write(1, f"mail {json.dumps(sent)}\n".encode())
        return len(email_messages)
