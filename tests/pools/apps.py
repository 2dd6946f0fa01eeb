"""The startup of the project, in the processes that the tests start."""

import logging
import os
import sys
from importlib import import_module

from django.apps import AppConfig
from django.tasks import signals


class PoolsConfig(AppConfig):
    name = "tests.pools"

    def ready(self):
        project = import_module("tests.pools.project")
        import_module("tests.pools.logging_tasks")
        signals.task_finished.connect(project.after_task)
        for name in ("django_mqlite", "django_mqlite.worker"):
            logging.getLogger(name).addFilter(project.delay_log_line)
        if "MQLITE_TEST_PROBES" in os.environ:
            project.probes.set_up(with_thread=os.environ["MQLITE_TEST_PROBES"] == "thread")
        if "MQLITE_TEST_IMPORTS" in os.environ:
            sys.meta_path.insert(0, project.LateImports)
