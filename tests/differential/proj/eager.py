"""A test of the project itself, in which Django forbids queries."""

from django.test import SimpleTestCase

from . import tasks


class EagerTest(SimpleTestCase):
    def test_task_reads_its_progress(self):
        assert tasks.progress.delay().get() == "PROGRESS"
