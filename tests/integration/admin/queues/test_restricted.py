"""A project's admins that show a tenant its own queues, subscriptions, schedules and keys only."""

import re

import pytest
from django.contrib.admin import AdminSite
from django.core.exceptions import PermissionDenied

from django_mqlite.admin.access_keys import AccessKeyAdmin
from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.admin.queues.model_admin import QueueAdmin
from django_mqlite.admin.schedules.model_admin import ScheduleAdmin
from django_mqlite.admin.subscriptions import SubscriptionAdmin
from django_mqlite.models import AccessKey, Message, Queue, Schedule, Subscription
from django_mqlite.queue.workers import register, unregister
from django_mqlite.schedules.dispatcher import Dispatcher
from tests.integration.admin.pages import confirmation, selection
from tests.support.operations import dead_letter, record

from .test_forms import OPTIONS

OWN, OTHER = "red-jobs", "blue-jobs"
ADMINS = {
    AccessKey: AccessKeyAdmin,
    Message: MessageAdmin,
    Queue: QueueAdmin,
    Schedule: ScheduleAdmin,
    Subscription: SubscriptionAdmin,
}


class OwnRows:
    """Lists the rows of the tenant `red` only."""

    def get_queryset(self, request):
        prefix = "schedule:red-" if self.model is Schedule else "red-"
        return super().get_queryset(request).filter(pk__startswith=prefix)


class OwnKeys(OwnRows):
    def get_queryset(self, request):
        return super(OwnRows, self).get_queryset(request).filter(name__startswith="red-")


class OwnViews:
    """Lists every row, but lets users view those of the tenant `red` only."""

    def has_view_permission(self, request, obj=None):
        name = str(getattr(obj, "name", None) or getattr(obj, "pk", "")).removeprefix("schedule:")
        is_own = obj is None or name.startswith("red-")
        return super().has_view_permission(request, obj) and is_own


class OwnChanges:
    """Lets users view every row, but change those of the tenant `red` only."""

    def has_change_permission(self, request, obj=None):
        is_own = obj is None or str(obj.pk).startswith("red-")
        return super().has_change_permission(request, obj) and is_own


def site_of(mixin):
    """Return the admin site of a project that restricts the rows."""
    site = AdminSite()
    for model, base in ADMINS.items():
        restriction = OwnKeys if (mixin, model) == (OwnRows, AccessKey) else mixin
        bases = (base,) if model is Message else (restriction, base)
        site.register(model, type(f"Own{base.__name__}", bases, {}))
    return site


@pytest.fixture(autouse=True)
def queues(clock, make_queue):
    for name in (OWN, OTHER):
        make_queue(name)
        dead_letter(name)
    register("default", record("own", queues=(OWN, OTHER)))
    register("default", record("other", queues=(OTHER,)))


both = pytest.mark.parametrize("mixin", [OwnRows, OwnViews])


def text_of(response):
    return response.render().content.decode()


def is_refused(view, *arguments):
    """Return True if the view refuses the request, or redirects because there is no such row."""
    try:
        response = view(*arguments)
    except PermissionDenied:
        return True
    return response.status_code == 302


@both
@pytest.mark.parametrize("view", ["changelist_view", "overview_tables"])
def test_overview_shows_own_queues_and_their_figures_only(make_request, mixin, view):
    page = text_of(getattr(site_of(mixin).get_model_admin(Queue), view)(make_request()))

    assert OWN in page
    assert OTHER not in page
    assert page.count("1 in the last hour") == 1
    assert re.findall(r'<th scope="row"><a [^>]*>(\w+)</a></th>', page) == ["own"]


@both
def test_page_of_another_queue_is_refused(make_request, mixin):
    admin = site_of(mixin).get_model_admin(Queue)

    assert OWN in text_of(admin.change_view(make_request(), OWN))
    assert is_refused(admin.change_view, make_request(), OTHER)
    assert is_refused(admin.change_view, make_request("post", **OPTIONS), OTHER)
    assert is_refused(admin.history_view, make_request(), OTHER)
    assert Queue.objects.get(name=OTHER).max_delivery_count == 10


@both
def test_another_queue_cannot_be_paused(make_request, mixin):
    admin = site_of(mixin).get_model_admin(Queue)

    for name in (OWN, OTHER):
        is_refused(admin.changelist_view, make_request("post", pause=name))

    assert list(Queue.objects.filter(paused=True).values_list("name", flat=True)) == [OWN]


def test_change_permission_of_one_queue_is_asked(make_request):
    admin = site_of(OwnChanges).get_model_admin(Queue)

    assert 'name="max_delivery_count"' in text_of(admin.change_view(make_request(), OWN))
    assert 'name="max_delivery_count"' not in text_of(admin.change_view(make_request(), OTHER))
    assert is_refused(admin.change_view, make_request("post", **OPTIONS), OTHER)
    assert Queue.objects.get(name=OTHER).max_delivery_count == 10


def test_pause_permission_of_one_queue_is_asked(make_request):
    class OwnPauses(QueueAdmin):
        def has_pause_permission(self, request, obj=None):
            return obj is None or obj.name == OWN

    admin = OwnPauses(Queue, AdminSite())

    page = text_of(admin.changelist_view(make_request()))
    assert re.findall('name="pause" value="([^"]*)"', page) == [OWN]
    with pytest.raises(PermissionDenied):
        admin.changelist_view(make_request("post", pause=OTHER))
    assert not Queue.objects.get(name=OTHER).paused


@both
def test_filter_by_queue_offers_own_queues_only(make_request, mixin):
    page = text_of(site_of(mixin).get_model_admin(Message).changelist_view(make_request()))

    assert f'<option value="{OWN}"' in page
    assert f'<option value="{OTHER}"' not in page


@both
def test_form_enqueues_into_own_queues_and_topics_only(make_request, mixin):
    for topic, name in (("own", "red-a"), ("shared", "red-b"), ("shared", "blue-b")):
        Subscription.objects.subscribe(topic, name)
    admin = site_of(mixin).get_model_admin(Message)

    page = text_of(admin.enqueue(make_request()))
    for target in (f"queue:{OTHER}", "topic:shared", "topic:own"):
        admin.enqueue(make_request("post", target=target, format="json", body="1"))

    offered = re.findall('<option value="([^"]*)"', page)
    assert offered == ["queue:red-a", "queue:red-b", f"queue:{OWN}", "topic:own"]
    assert [message.queue for message in Message.objects.filter(state="active")] == ["red-a"]


@both
def test_dead_letter_is_not_redriven_into_another_queue(make_request, mixin):
    letter = Message.objects.get(queue=OWN)
    fields = selection("redrive", letter) | confirmation() | {"into": OTHER}

    site_of(mixin).get_model_admin(Message).changelist_view(make_request("post", **fields))

    assert Message.objects.get(pk=letter.pk).queue == OWN


@both
def test_dead_worker_of_another_queue_is_not_shown(make_request, mixin):
    for name in ("own", "other"):
        unregister("default", name, died=True)

    page = text_of(site_of(mixin).get_model_admin(Queue).changelist_view(make_request()))

    assert "1 worker is gone" in page
    assert OTHER not in page


@both
def test_subscription_of_another_tenant_is_refused(make_request, mixin):
    for name in ("red-stock", "blue-stock"):
        Subscription.objects.subscribe("orders", name)
    admin = site_of(mixin).get_model_admin(Subscription)

    assert "blue-stock" not in text_of(admin.changelist_view(make_request()))
    assert "red-stock" in text_of(admin.change_view(make_request(), "red-stock"))
    assert is_refused(admin.change_view, make_request(), "blue-stock")
    for method in ("get", "post"):
        request = make_request(method, filter="subject == 'x'")
        assert is_refused(admin.change_view, request, "blue-stock")
    assert set(Subscription.objects.values_list("filter", flat=True)) == {""}


@both
def test_schedule_of_another_tenant_is_refused(make_request, mixin, settings, monkeypatch, clock):
    monkeypatch.setattr("django_mqlite.handlers.periodic._declared", {})
    every = {"every": 60, "queue": OWN}
    settings.MQLITE = {"SCHEDULES": {"red-tick": every, "blue-tick": every}}
    Dispatcher.of_project("default").poll()
    admin = site_of(mixin).get_model_admin(Schedule)

    page = text_of(admin.changelist_view(make_request()))
    Schedule.objects.pause("blue-tick")
    overview = text_of(site_of(mixin).get_model_admin(Queue).changelist_view(make_request()))
    Schedule.objects.resume("blue-tick")
    admin.changelist_view(make_request("post", schedule="red-tick", action="pause"))
    with pytest.raises(PermissionDenied):
        admin.changelist_view(make_request("post", schedule="blue-tick", action="pause"))

    assert "red-tick" in page
    assert "blue-tick" not in page
    assert "schedule is paused" not in overview
    assert [status.paused for status in Schedule.objects.statuses()] == [False, True]


@both
@pytest.mark.parametrize("across", [{}, {"select_across": "1"}])
def test_access_key_of_another_tenant_is_refused(make_request, mixin, across):
    for name in ("red-shop", "blue-shop"):
        AccessKey.objects.create_key(name, send=["*"])
    own, other = (AccessKey.objects.get(name=name) for name in ("red-shop", "blue-shop"))
    admin = site_of(mixin).get_model_admin(AccessKey)

    assert "blue-shop" not in text_of(admin.changelist_view(make_request()))
    assert is_refused(admin.change_view, make_request(), other.pk)
    fields = selection("revoke", own, other) | across
    assert "blue-shop" not in text_of(admin.changelist_view(make_request("post", **fields)))
    admin.changelist_view(make_request("post", **fields, confirmed="yes"))

    statuses = {key.name: key.status for key in AccessKey.objects.all()}
    assert statuses == {"red-shop": "revoked", "blue-shop": "valid"}
