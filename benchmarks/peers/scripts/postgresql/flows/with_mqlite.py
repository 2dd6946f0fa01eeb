"""django-mqlite with its default settings. The workflows are in `tasks.py`."""

import os
from importlib import import_module

import django
from django.core.management import call_command


class Client:
    def __init__(self, concurrency):
        self.worker = f"django runworker --threads={concurrency}"
        os.environ["DJANGO_SETTINGS_MODULE"] = "flows.settings"
        django.setup()
        call_command("migrate", verbosity=0)
        tasks = import_module("flows.tasks")
        self.steps = tasks.steps.enqueue
        self.calls = tasks.calls.enqueue
        self.fan_out = tasks.fan_out.enqueue

    def result(self, handle):
        return handle.wait(timeout=10).return_value
