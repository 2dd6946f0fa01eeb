from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import skipIf

from django.conf import settings
from django.core.management import call_command
from django.test import TestCase, TransactionTestCase

from .models import Book


class History(TestCase):
    def test_new_book_has_history(self):
        assert Book.objects.create(title="Emma").history.count() == 1


class Backups(TransactionTestCase):
    @skipIf(version("django-dbbackup") >= "5.5", "it reads its settings at startup by itself")
    def test_backup_goes_to_overridden_storage(self):
        directory = self.enterContext(TemporaryDirectory())
        storage = {**settings.STORAGES["dbbackup"], "OPTIONS": {"location": directory}}

        with self.settings(STORAGES={**settings.STORAGES, "dbbackup": storage}):
            call_command("dbbackup", quiet=True)

        assert list(Path(directory).iterdir())
