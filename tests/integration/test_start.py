"""The modules that a new process imports, and the stand-ins for those that it does not."""

import re
from ast import literal_eval
from importlib.util import find_spec

import pytest

from tests.support.quick_start import new_project
from tests.support.workers import IS_POSTGRESQL

pytestmark = pytest.mark.usefixtures("subprocesses")

FOLDERS = """
    access_keys admin.base admin.messages admin.overview admin.queues admin.schedules admin.tasks
    celery client http mail.sending management monitoring.alerts monitoring.health
    monitoring.inspection monitoring.statistics monitoring.store operations progress
    queue.delivery.claim queue.delivery.leases queue.delivery.settle queue.delivery.state
    queue.upkeep.sweeps queue.workers schedules.store task_backend.runner testing store.settle
    topics.store types.outcomes types.reports worker workflows
"""
NOT_FOR_THE_WEB = {
    *(f"django_mqlite.{name}" for name in FOLDERS.split()),
    *("django.contrib.staticfiles.handlers", "opentelemetry", "psutil"),
}

SETTINGS = """
ALLOWED_HOSTS = ["*"]
MQLITE["MAIL_BACKEND"] = "django.core.mail.backends.locmem.EmailBackend"
MQLITE["QUEUES"]["fair"] = {"fair": True, "dedup_window": 60}
"""

START = """
import sys
from django.contrib import admin
from django.core.checks import run_checks
from django_mqlite.models import DeadLetter, Message, Queue

def has_pages():
    return "django_mqlite.admin.base" in sys.modules
"""

FIRST_ENQUEUES = """
import django_mqlite
from django.db import transaction
from shop.tasks import Order, confirm

with transaction.atomic():
    Order.objects.create(customer="Ada")
    before = set(sys.modules)
    confirm.enqueue(1)
    for _ in range(2):
        confirm.using(unique=True).enqueue(2)
        confirm.using(unique=True, debounce=5).enqueue(3)
        confirm.using(queue_name="fair", limit_key="ada", message_id="first").enqueue(4)
    django_mqlite.enqueue_many("mail", [1, 2])
print(sorted(set(sys.modules) - before))
"""

VISIT = """
from django.contrib.auth.models import User
from django.test import Client

client = Client()
client.force_login(User.objects.create_superuser("ada"))
"""


@pytest.fixture
def run(tmp_path):
    """Run code in a new process of the Quick start's project, and return the printed value."""
    with new_project(tmp_path, SETTINGS, on_postgresql=IS_POSTGRESQL) as walk:
        walk.manage("migrate", "--run-syncdb")
        yield lambda code: literal_eval(walk.evaluate(START + code))


@pytest.mark.rule("11.12")
def test_web_process_imports_nothing_for_workers_and_operators(run):
    imported = run("""
from django.core.mail import EmailMessage
from django.core.wsgi import get_wsgi_application
from django.urls import reverse
from django_mqlite.mail import EmailBackend
from shop.tasks import confirm

get_wsgi_application()
run_checks()
reverse("admin:django_mqlite_message_changelist")
confirm.enqueue(1).refresh()
EmailBackend().send_messages([EmailMessage(to=["ann@example.com"])])
print(list(sys.modules))
""")

    assert all(map(find_spec, NOT_FOR_THE_WEB))
    assert "django_mqlite.queue.sending.enqueue" in imported
    assert NOT_FOR_THE_WEB.intersection(imported) == set()


@pytest.mark.rule("11.12")
@pytest.mark.sqlite_only("other databases have no write lock")
def test_first_enqueues_import_nothing_under_the_write_lock(run):
    assert run(FIRST_ENQUEUES) == []


def test_preload_imports_every_lazy_module_without_translating(run):
    """A text that an import translates would keep the language of the first request."""
    translated, missing = run("""
from unittest.mock import patch
from django.utils.translation import trans_real
from django_mqlite.worker.preload import preload

with patch.object(trans_real.DjangoTranslation, "gettext", side_effect=str) as gettext:
    preload()
pending = [name for name in sys.lazy_modules if name.startswith("django_mqlite")]
pending += {"_colorize"} - set(sys.modules)  # the first traceback would import it
print(([call.args for call in gettext.mock_calls], pending))
""")

    assert (translated, missing) == ([], [])


def test_operations_can_be_overridden_and_mocked_before_their_import(run):
    results = run("""
from inspect import iscoroutinefunction, signature
from unittest.mock import AsyncMock, patch
from django_mqlite.managers import QueueManager

class Loud(QueueManager):
    def named(self, name):
        return super().named(name).name.upper()

loud = Loud()
loud.model = Queue
is_listed = "redrive" in dir(DeadLetter.objects)
assert "django_mqlite.operations" not in sys.modules
with patch.object(type(Message.objects), "cancel", autospec=True, return_value="mock"):
    mocked = Message.objects.cancel(1)
print((
    loud.named("mail"), mocked, Message.objects.cancel(1), is_listed,
    "limit" in signature(Message.objects.claim).parameters,
    iscoroutinefunction(Message.objects.afind),
    isinstance(patch.object(DeadLetter.objects, "apurge").start(), AsyncMock),
))
""")

    assert results == ("MAIL", "mock", False, True, True, True, True)


def test_commands_with_a_selection_work_in_a_new_process(tmp_path):
    with new_project(tmp_path, on_postgresql=IS_POSTGRESQL) as walk:
        walk.manage("migrate", "--run-syncdb")
        walk.evaluate("from shop.tasks import *; place_order('Ada'); print('placed')")

        def count(command, key):
            output = walk.manage("mqlite", *command.split(), "--yes", "--json")
            return int(re.search(rf'"{key}": (\d+)', output)[1])

        assert count("discard --queue mail", "discarded") == 1
        assert count("retry --task confirm --reason Discarded", "redriven") == 1
        assert "Thank you, Ada!" in walk.manage("runworker", "--burst", "--queues=mail")
        assert count("prune mail --all", "deleted") == 1


def test_stand_ins_have_the_urls_and_become_the_real_admins(run):
    before, after, status = run(f"""{VISIT}
from django.urls import reverse

def urls():
    admins = admin.site._registry.values()
    return [
        (str(url.pattern), url.name, url.default_args, url.callback.__name__)
        for entry in admins for url in entry.urls
    ]

before, entry = urls(), admin.site.get_model_admin(Message)
url = reverse("admin:django_mqlite_queue_overview")
assert isinstance(entry, admin.ModelAdmin) and not has_pages()
status = client.get(url).status_code
from django_mqlite.admin import MessageAdmin

assert type(entry) is MessageAdmin
assert vars(entry) == vars(MessageAdmin(Message, admin.site))
assert admin.site.check(None) == []
print((before, urls(), status))
""")

    assert (before, status) == (after, 200)


CHANGES = {
    "instance": "entry.list_per_page = 'many'",
    "class": "type(entry).list_per_page = 'many'",
    "options": "site.unregister(Message); site.register(Message, type(entry), list_per_page='x')",
    "module": """
from django_mqlite.admin.messages import MessageAdmin

MessageAdmin.list_per_page = "many"
""",
    "mock": """
from unittest.mock import patch

cls = type(entry)
with patch.object(cls, "get_urls"), patch.object(cls, "check"):
    entry.list_per_page = "many"
""",
    "subclass": """
class Theme(admin.ModelAdmin):
    pass

site.unregister(Message)

@admin.register(Message)
class Themed(entry.__class__, Theme):
    list_per_page = "many"

    def get_urls(self):
        return super().get_urls()
""",
    "other site": """
site = admin.AdminSite("other")
site.register(Message, type(entry))
assert site.urls and not has_pages()
assert "queue" in type(entry).list_display
site.get_model_admin(Message).list_per_page = "many"
""",
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_project_can_change_an_admin_from_the_registry(run, change):
    errors, is_real = run(f"""
site, entry = admin.site, admin.site.get_model_admin(Message)
assert not has_pages()
{change}
errors = [error.id for error in site.check(None)]
from django_mqlite.admin import MessageAdmin

assert "enqueue/" in [str(url.pattern) for url in site.get_model_admin(Message).urls]
print((errors, isinstance(site.get_model_admin(Message), MessageAdmin)))
""")

    assert (errors, is_real) == (["admin.E118"], True)


def test_setting_is_not_read_before_all_apps_are_ready(run):
    code = """
from django.conf import settings
from django_mqlite.conf import get_settings

settings.MQLITE = {"QUEUES": {"late": {}}}
print("late" in get_settings().queues)
"""

    assert run(code) is True
