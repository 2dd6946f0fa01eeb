"""The permissions in Django's forms for groups and users, and their names after migrate."""

import re
import sys

import pytest
from django.apps import apps
from django.contrib.auth.management import create_permissions
from django.contrib.auth.models import Group, Permission, User
from django.core.management import call_command
from django.core.management.sql import emit_post_migrate_signal
from django.urls import get_resolver, reverse

from django_mqlite.models import AccessKey, DeadLetter, Message, Schedule, Subscription
from django_mqlite.models.permissions import NAMES
from tests.support.operations import dead_letter
from tests.support.schedulable import REPORT, SETTINGS

from .conftest import client_of
from .pages import MAKERS, action_of, confirm, page_of, text_of

ADD_GROUP = reverse("admin:auth_group_add")
BROKER = re.compile(
    r"dead.?letter|redriv|\blease|deliver|claim|consum|message|settle", re.IGNORECASE
)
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


def test_forms_name_used_and_unused_permissions(admin_client, admin_user, only_tasks):
    for url in (ADD_GROUP, reverse("admin:auth_user_change", args=[admin_user.pk])):
        labels = offered(admin_client.get(url))

        assert {name for name in labels if "Unused permission" not in labels[name]} == NAMES.keys()
        assert labels["delete_deadletter"].endswith("failed task | Unused permission (delete)")
        assert labels["redrive_message"] == "Task queue | call | Can retry failed tasks"
        assert not [name for name in NAMES if BROKER.search(labels[name])]


def test_saved_form_keeps_the_grant_of_an_unused_permission(admin_client):
    group, held = Group.objects.create(name="old"), own().get(codename="delete_deadletter")
    group.permissions.add(held)
    url = reverse("admin:auth_group_change", args=[group.pk])
    selected = re.findall(r'<option value="(\d+)" selected', text_of(admin_client.get(url)))

    admin_client.post(url, {"name": "new", "permissions": selected})

    assert list(Group.objects.get(name="new").permissions.all()) == [held]


def test_migrate_changes_only_names_that_django_created(db, only_tasks):
    current = dict(own().values_list("codename", "name"))
    own().delete()
    create_permissions(apps.get_app_config("django_mqlite"), verbosity=0)
    old = own().get(codename="delete_deadletter")
    Permission.objects.create(codename="audit", name="Ours", content_type=old.content_type)
    ours = dict.fromkeys(["audit", "add_queue", "purge_message"], "Ours")
    own().filter(codename__in=ours).update(name="Ours")
    keys = set(own().values_list("pk", "codename", "content_type"))

    emit_post_migrate_signal(0, False, "default")

    assert len(current) == 55
    assert dict(own().values_list("codename", "name")) == current | ours
    assert set(own().values_list("pk", "codename", "content_type")) == keys
    call_command("makemigrations", "auth", "django_mqlite", check=True, verbosity=0)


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


def test_each_offered_permission_adds_a_control_and_no_other_does(make_staff, queue, settings):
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
    assert {url: controls(everything, url) for url in full} == full


def test_urlconf_may_read_verbose_names(settings, tmp_path, monkeypatch):
    (tmp_path / "naming_urls.py").write_text(
        "from django_mqlite.models import Message\n"
        "str(Message._meta.verbose_name), str(Message._meta.app_config.verbose_name)\n"
        "urlpatterns = []\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    settings.ROOT_URLCONF = "naming_urls"

    assert get_resolver().url_patterns == sys.modules.pop("naming_urls").urlpatterns


def test_old_name_is_replaced_after_django_clears_its_caches(db, only_tasks):
    own().filter(codename="view_deadletter").update(name="Can view dead letter")
    apps.clear_cache()

    emit_post_migrate_signal(0, interactive=False, db="default")

    assert own().get(codename="view_deadletter").name == "Can view failed tasks"
