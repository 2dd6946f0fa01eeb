"""Run the tasks and the test of docs/long-tasks.md, and the newsletter of docs/mail.md."""

import sys
from types import ModuleType, SimpleNamespace

import pytest
from django.apps.registry import Apps
from django.core import mail
from django.db import connection, models

from django_mqlite.testing import drain
from tests.support.pages import python_block
from tests.support.source import ROOT

pytestmark = pytest.mark.django_db(transaction=True)


class Customer(models.Model):
    email = models.EmailField()
    active = models.BooleanField(default=True)
    points = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"
        apps = Apps()  # keeps the model out of the project

    def __str__(self):
        return self.email


@pytest.fixture
def load(monkeypatch, make_queue, clock):
    """Load a block of a page as a module of the package `shop`."""

    def add(name, **attributes):
        vars(module := ModuleType(name)).update(attributes)
        monkeypatch.setitem(sys.modules, name, module)
        return module

    def load(name, page="long-tasks.md", containing=None):
        module = add(f"shop.{name}")
        exec(python_block(page, containing or f"# shop/{name}.py"), vars(module))
        return module

    make_queue("default")
    add("shop", crm=SimpleNamespace())
    add("shop.models", Customer=Customer, Reader=Customer)
    with connection.schema_editor() as editor:
        editor.create_model(Customer)
    yield load
    with connection.schema_editor() as editor:
        editor.delete_model(Customer)


def create_customers():
    emails = [f"{name}@example.com" for name in "abc"]
    Customer.objects.bulk_create(Customer(email=email) for email in emails)
    return emails


def test_page_is_short():
    assert len((ROOT / "docs/long-tasks.md").read_text(encoding="utf-8").split()) <= 700


def test_customers_are_uploaded_once(load):
    emails, tasks, uploaded = create_customers(), load("tasks"), []
    tasks.crm.upload = lambda customer: uploaded.append(customer.email)
    tasks.sync_customers.enqueue()

    assert len(drain("default", interrupt_after=2) + drain("default")) == 2
    assert uploaded == emails


def test_test_of_the_bonus_passes(load, settings):
    settings.MQLITE = {"QUEUES": {"default": {}}}
    load("bonus")

    load("test_bonus").BonusTest().test_deployment_repeats_nothing()

    assert Customer.objects.filter(points=10).count() == 5


def test_newsletter_reaches_each_reader_once(load, settings):
    settings.MAILERS = {"default": {"BACKEND": "django.core.mail.backends.locmem.EmailBackend"}}
    emails = create_customers()
    load("news", "mail.md", "def send_newsletter").send_newsletter.enqueue("News", "Hello")

    assert len(drain("default", interrupt_after=2) + drain("default")) == 2
    assert [email.to for email in mail.outbox] == [[email] for email in emails]
