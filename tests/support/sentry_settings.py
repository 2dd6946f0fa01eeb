"""The settings of workers that trace everything with Sentry, and print each span."""

import os

import sentry_sdk
from sentry_sdk.integrations.django import DjangoIntegration
from sentry_sdk.transport import Transport

from tests.support.worker_settings import *  # noqa: F403


class NoNetwork(Transport):
    def capture_envelope(self, envelope):
        pass


def print_span(span, hint):
    os.write(1, f"span: {span['name']!r}\n".encode())
    return span


sentry_sdk.init(
    dsn="http://key@localhost/1",
    transport=NoNetwork,
    traces_sample_rate=1,
    before_send_span=print_span,
    integrations=[DjangoIntegration()],
    auto_enabling_integrations=False,
)
