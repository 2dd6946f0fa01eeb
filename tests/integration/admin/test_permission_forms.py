"""The permissions in Django's forms for groups and users."""

import re
import sys

import pytest
from django.contrib.auth.models import Group, Permission, User
from django.urls import get_resolver, reverse

from django_mqlite.models import AccessKey, DeadLetter, Message, Schedule, Subscription
from tests.support.operations import dead_letter
from tests.support.schedulable import REPORT, SETTINGS
from tests.support.source import ROOT

from .conftest import client_of
from .pages import MAKERS, action_of, confirm, page_of, text_of

ADD_GROUP = reverse("admin:auth_group_add")
BROKER = re.compile(
    r"dead.?letter|redriv|\blease|deliver|claim|consum|message|settle", re.IGNORECASE
)
PAGE = (ROOT / "docs" / "reference/admin.md").read_text(encoding="utf-8")
NAMES = {
    code: name for name, code in re.findall(r"^\| (Can .*) \| `(\w+)` \|$", PAGE, re.MULTILINE)
}
"""The name of each permission in the manual, by codename."""
VIEWER = [
    "Can view the overview and queues",
    "Can view calls",
    "Can view failed tasks",
    "Can view schedules",
    "Can view statistics",
]
SUPPORT = [*VIEWER, "Can view arguments, results and errors", "Can retry failed tasks"]


def own():
    return Permission.objects.filter(content_type__app_label__contains="mqlite")


def offered(response):
    """Return the label of each permission of the package on a form's page, by codename."""
    select = text_of(response).partition('permissions"')[2]
    labels = dict(re.findall(r'<option value="(\d+)"[^>]*>([^<]*\|[^<]*)<', select))
    return {row.codename: labels[str(row.pk)] for row in own() if str(row.pk) in labels}


def test_forms_offer_the_permissions_of_the_manual(admin_client, admin_user, only_tasks):
    for url in (ADD_GROUP, reverse("admin:auth_user_change", args=[admin_user.pk])):
        labels = offered(admin_client.get(url))

        assert {code: label.rpartition(" | ")[2] for code, label in labels.items()} == NAMES
        assert labels["redrive_message"] == "Task queue | call | Can retry failed tasks"
        assert not [name for name in NAMES if BROKER.search(labels[name])]


@pytest.mark.parametrize("names", [VIEWER, SUPPORT], ids=["viewer", "support"])
def test_only_support_reads_and_retries(admin_client, queue, only_tasks, names):
    ids = [own().get(name=name).pk for name in names]
    admin_client.post(ADD_GROUP, {"name": "staff", "permissions": ids})
    user = User.objects.create_user("ann", is_staff=True)
    user.groups.add(Group.objects.get())
    client, letter, is_support = client_of(user), dead_letter("jobs"), names == SUPPORT

    for name in ("queue", "message", "deadletter", "schedule", "task"):
        assert client.get(url_of(f"{name}_changelist")).status_code == 200
    assert (client.get(action_of(letter, "body")).status_code == 200) == is_support
    confirm(client, "purge", letter)
    confirm(client, "redrive", letter)

    assert Message.objects.get().state == ("active" if is_support else "dead_lettered")
    kinds = re.findall('"mini quiet">(.*?)<', text_of(client.get(reverse("admin:index"))))
    assert bool(kinds) == is_support
    assert not list(filter(BROKER.search, kinds))


def url_of(name, *args):
    return reverse(f"admin:django_mqlite_{name}", args=args)


def test_each_permission_adds_a_control(make_staff, queue, settings):
    settings.MQLITE = SETTINGS
    Schedule.objects.create_schedule("s", every=60, task=REPORT, args=[1])
    Subscription.objects.subscribe("orders", "audit")
    AccessKey.objects.create_key("key", send=["jobs"])
    letter = DeadLetter.objects.get(pk=dead_letter("jobs").pk)
    pages = {
        name: url_of(f"{name.rpartition('_')[2]}_changelist")
        for name in NAMES.keys() - {"view_body"}
    }
    pages |= dict.fromkeys(
        ["view_body", "redrive_message", "redrive_edited_message", "purge_message"], page_of(letter)
    )
    pages |= dict.fromkeys(["release_message", "discard_message"], page_of(MAKERS["locked"]()))
    pages |= dict.fromkeys(["change_message", "delete_message"], page_of(MAKERS["scheduled"]()))
    pages |= dict.fromkeys(["change_queue", "empty_queue"], url_of("queue_change", "jobs"))
    pages["prune_message"] = page_of(MAKERS["completed"]())
    pages["change_subscription"] = url_of("subscription_change", Subscription.objects.get().pk)
    pages["run_task"] = url_of("task_change", REPORT)
    everything = set(own().values_list("codename", flat=True))

    def controls(codenames, url):
        page = make_staff(*codenames).get(url).content.decode()
        return len(re.findall("<(a|button|input|option) ", page))

    full = {url: controls(NAMES, url) for url in set(pages.values())}

    assert [n for n, url in pages.items() if controls(everything - {n}, url) >= full[url]] == []


def test_urlconf_may_read_verbose_names(settings, tmp_path, monkeypatch):
    (tmp_path / "naming_urls.py").write_text(
        "from django_mqlite.models import Message\n"
        "str(Message._meta.verbose_name), str(Message._meta.app_config.verbose_name)\n"
        "urlpatterns = []\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    settings.ROOT_URLCONF = "naming_urls"

    assert get_resolver().url_patterns == sys.modules.pop("naming_urls").urlpatterns
