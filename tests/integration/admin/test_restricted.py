"""A project's admin that restricts the rows: get_queryset() and has_view_permission(obj)."""

import re
from contextlib import suppress

import pytest
from django.contrib.admin import AdminSite
from django.core.exceptions import PermissionDenied
from django.db.models import Exists, OuterRef
from django.db.models.functions import Length
from django.http import Http404

from django_mqlite.admin.dead_letters import DeadLetterAdmin
from django_mqlite.admin.messages.actions import MESSAGE_ACTIONS
from django_mqlite.admin.messages.model_admin import MessageAdmin
from django_mqlite.admin.queues.model_admin import QueueAdmin
from django_mqlite.models import DeadLetter, Message, Queue
from tests.support.operations import dead_letter, enqueue_and_claim, state_of

from .pages import MAKERS, STATE_OF_ACTION, confirmation, listed, selection


class OwnQueue:
    """Shows the queue `jobs` only, as for one tenant."""

    def get_queryset(self, request):
        return super().get_queryset(request).filter(queue="jobs")


class OwnMessages:
    """Lists every row, but lets users view those of the queue `jobs` only."""

    def has_view_permission(self, request, obj=None):
        return super().has_view_permission(request, obj) and (obj is None or obj.queue == "jobs")


def admins(mixin):
    """Return the admins of messages and dead letters of a project that restricts them."""
    site = AdminSite()
    restricted = {
        model: type(f"Own{base.__name__}", (mixin, base), {})
        for model, base in ((Message, MessageAdmin), (DeadLetter, DeadLetterAdmin))
    }
    for model, admin in restricted.items():
        site.register(model, admin)
    return {model: site.get_model_admin(model) for model in restricted}


@pytest.fixture
def letters(queue, make_queue):
    """A dead letter of the own queue, and one of another."""
    make_queue("others")
    return dead_letter("jobs"), dead_letter("others")


both = pytest.mark.parametrize("mixin", [OwnQueue, OwnMessages])


@both
@pytest.mark.parametrize("query", [{}, {"queue": "others"}, {"q": "2"}, {"state": "dead_lettered"}])
@pytest.mark.parametrize("model", [Message, DeadLetter])
def test_list_has_only_rows_that_the_user_may_view(make_request, letters, mixin, query, model):
    _own, other = letters
    query = {name: value for name, value in query.items() if model is Message or name != "state"}

    response = admins(mixin)[model].changelist_view(make_request(**query))

    assert other.pk not in listed(response.render())


@both
def test_counts_of_errors_are_left_out_of_a_restricted_list(make_request, letters, mixin):
    admin = admins(mixin)[DeadLetter]

    unrestricted = DeadLetterAdmin(DeadLetter, admin.admin_site)

    assert "mqlite-groups" in unrestricted.changelist_view(make_request()).render().content.decode()
    assert "mqlite-groups" not in admin.changelist_view(make_request()).render().content.decode()


@both
@pytest.mark.parametrize("model", [Message, DeadLetter])
def test_page_and_body_of_another_row_are_refused(make_request, letters, mixin, model):
    own, other = letters
    admin = admins(mixin)[model]

    assert admin.body(make_request(), own.pk).status_code == 200
    with pytest.raises((PermissionDenied, Http404)):
        admin.body(make_request(), other.pk)
    try:
        response = admin.change_view(make_request(), str(other.pk)).render()
    except PermissionDenied:
        return
    assert "is not among the rows that you may view" in response.content.decode()
    assert "Broken" not in response.content.decode()


@both
@pytest.mark.parametrize("action", ["redrive", "purge"])
def test_action_on_another_row_is_refused(make_request, letters, mixin, action):
    _own, other = letters

    for admin in admins(mixin).values():
        request = make_request("post", confirmed="yes")
        with suppress(PermissionDenied):
            admin.act(request, other.pk, action)
        assert state_of(other) == "dead_lettered"


@both
@pytest.mark.parametrize("across", [{}, {"select_across": "1"}])
def test_bulk_action_leaves_other_rows_alone(make_request, letters, mixin, across):
    own, other = letters

    for admin in admins(mixin).values():
        fields = selection("purge", own, other) | confirmation() | across
        admin.changelist_view(make_request("post", **fields))

    assert state_of(other) == "dead_lettered"


@both
def test_bulk_action_counts_and_changes_own_rows_only(make_request, letters, mixin):
    own, other = letters
    later = dead_letter("jobs")
    admin = admins(mixin)[DeadLetter]
    fields = selection("purge", own) | {"select_across": "1"}

    question = admin.changelist_view(make_request("post", **fields)).render().content.decode()
    admin.changelist_view(make_request("post", **fields | confirmation()))

    assert "Purge 2 dead letters?" in question
    assert "others" not in question
    assert list(map(state_of, (own, other, later))) == ["gone", "dead_lettered", "gone"]


@both
def test_search_does_not_reveal_the_error_class_of_another_row(make_request, letters, mixin):
    enqueue_and_claim("jobs").reject("Broken", error=KeyError())
    enqueue_and_claim("others").reject("Broken", error=ValueError())
    admin = admins(mixin)[DeadLetter]

    assert admin.changelist_view(make_request(q="KeyError")).status_code == 302
    assert admin.changelist_view(make_request(q="ValueError")).status_code == 200


@both
def test_message_that_would_be_hidden_is_not_enqueued(make_request, letters, mixin):
    admin = admins(mixin)[Message]

    own, other = (
        admin.enqueue(make_request("post", target=f"queue:{name}", format="json", body="1"))
        for name in ("jobs", "others")
    )

    assert own.status_code == 302
    assert "You may not enqueue this work." in other.render().content.decode()
    assert [message.queue for message in Message.objects.filter(state="active")] == ["jobs"]


def test_hidden_message_is_not_replaced_by_a_debounced_one(make_request, queue):
    class OwnSubject:
        def get_queryset(self, request):
            return super().get_queryset(request).filter(subject="own")

    burst = {"unique_key": "u", "debounce": 5}
    Message.objects.enqueue("jobs", "hidden", subject="other", **burst)
    fields = {"target": "queue:jobs", "format": "json", "body": "1", "subject": "own"}

    response = admins(OwnSubject)[Message].enqueue(make_request("post", **fields, **burst))

    assert Message.objects.get().data == "hidden"
    assert "You may not enqueue this work." in response.render().content.decode()


def test_dead_letter_is_not_redriven_to_where_it_would_be_hidden(make_request, letters):
    own, _other = letters
    fields = selection("redrive", own) | confirmation() | {"into": "others"}

    admins(OwnMessages)[DeadLetter].changelist_view(make_request("post", **fields))

    assert DeadLetter.objects.get(pk=own.pk).queue == "jobs"


class OwnQueues(QueueAdmin):
    """Shows the queue `jobs` only."""

    def get_queryset(self, request):
        return super().get_queryset(request).filter(name="jobs")


def test_redrive_into_a_queue_that_the_user_may_not_view_is_refused(make_request, letters):
    own, _other = letters
    admin = admins(OwnQueue)[DeadLetter]
    admin.admin_site.register(Queue, OwnQueues)
    fields = selection("redrive", own) | confirmation() | {"into": "others"}

    response = admin.changelist_view(make_request("post", **fields)).render()

    assert ">jobs<" in response.content.decode()
    assert ">others<" not in response.content.decode()
    assert DeadLetter.objects.get(pk=own.pk).queue == "jobs"


# Other ways to restrict the rows


def restrictions():
    """Return query sets that leave out rows without or beside a condition on a column."""
    own = Queue.objects.filter(name="jobs")
    return {
        "exclude": lambda rows: rows.exclude(queue="others"),
        "slice": lambda rows: rows[:1],
        "subquery": lambda rows: rows.filter(queue__in=own.values("name")),
        "exists": lambda rows: rows.filter(Exists(own.filter(name=OuterRef("queue")))),
        "distinct": lambda rows: rows.distinct(),
        "join": lambda rows: rows.extra(
            tables=["mqlite_queues"], where=["mqlite_queues.name = mqlite_messages.queue"]
        ),
        "nothing": lambda rows: rows.none(),
    }


@pytest.mark.parametrize("model", [Message, DeadLetter])
@pytest.mark.parametrize("name", restrictions())
def test_each_kind_of_restriction_is_noticed(make_request, name, model):
    restrict = restrictions()[name]

    class Restricted:
        def get_queryset(self, request):
            return restrict(super().get_queryset(request))

    assert admins(Restricted)[model].is_restricted(make_request())


@pytest.mark.parametrize("model", [Message, DeadLetter])
def test_order_and_columns_of_the_rows_are_no_restriction(make_request, model):
    class Sorted:
        def get_queryset(self, request):
            rows = super().get_queryset(request).annotate(size=Length("body"))
            return rows.order_by("queue").only("id")

    assert not admins(Sorted)[model].is_restricted(make_request())


@both
@pytest.mark.parametrize("model", [Message, DeadLetter])
def test_hidden_and_absent_messages_have_the_same_page(make_request, letters, model, mixin):
    _own, other = letters
    hidden = Message.objects.enqueue("others", None)
    admin = admins(mixin)[model]

    def shown(number):
        response = admin.change_view(make_request(), str(number))
        assert response.status_code == 404
        page = re.sub(
            r'(csrfmiddlewaretoken" value=)"\w+"', r"\1", response.render().content.decode()
        )
        return page.replace(f"#{number}", "#N")

    absent = shown(987_654)
    assert shown(other.pk) == absent
    assert shown(hidden.pk) == absent
    search = admin.changelist_view(make_request(q=str(hidden.pk))).render().content.decode()
    assert "is not among the rows that you may view" in search


def test_admin_of_messages_hides_a_number_from_that_of_dead_letters(make_request, letters):
    hidden = Message.objects.enqueue("others", None)
    admin = admins(OwnQueue)[Message].admin_site
    admin.unregister(DeadLetter)
    admin.register(DeadLetter, DeadLetterAdmin)

    response = admin.get_model_admin(DeadLetter).change_view(make_request(), str(hidden.pk))

    assert response.status_code == 404
    assert "is not among the rows that you may view" in response.render().content.decode()


# Rows that the user may view but not change


class OwnActions:
    """Shows every row, but allows actions on those of the queue `jobs` only."""

    def has_change_permission(self, request, obj=None):
        return super().has_change_permission(request, obj) and (obj is None or obj.queue == "jobs")

    def has_delete_permission(self, request, obj=None):
        return super().has_delete_permission(request, obj) and (obj is None or obj.queue == "jobs")


@pytest.mark.parametrize("action", [name for name in MESSAGE_ACTIONS if name != "reopen"])
def test_action_on_a_row_is_offered_only_if_the_user_may_change_the_row(
    make_request, queue, make_queue, action
):
    make_queue("others")
    admin = admins(OwnActions)[Message]
    make = MAKERS[STATE_OF_ACTION[action]]

    def page(message):
        return admin.change_view(make_request(), str(message.pk)).render().content.decode()

    assert f"/{action}/" in page(make("jobs"))
    assert f"/{action}/" not in page(make("others"))


@pytest.mark.parametrize("model", [Message, DeadLetter])
@pytest.mark.parametrize("action", [name for name in MESSAGE_ACTIONS if name != "reopen"])
def test_action_on_a_row_that_the_user_may_not_change_is_refused(
    make_request, queue, make_queue, action, model
):
    make_queue("others")
    admin = admins(OwnActions)[model]
    make = MAKERS[STATE_OF_ACTION[action]]
    own, other = make("jobs"), make("others")
    before = list(Message.objects.filter(pk=other.pk).values())
    lease = {"lease": other.lease_fingerprint or "", "confirmed": "yes"}

    if model is Message or action in ("redrive", "purge"):
        with pytest.raises(PermissionDenied):
            admin.act(make_request("post", **lease), other.pk, action)
    for across in ({}, {"select_across": "1"}):
        fields = selection(action, other, own) | confirmation()
        admin.changelist_view(make_request("post", **fields | across))

    assert list(Message.objects.filter(pk=other.pk).values()) == before


def test_dead_letter_that_the_user_may_not_change_is_not_redriven_with_a_body(
    make_request, letters
):
    own, other = letters
    admin = admins(OwnActions)[DeadLetter]

    assert admin.edit(make_request(), own.pk).status_code == 200
    with pytest.raises(PermissionDenied):
        admin.edit(make_request("post", format="json", body="1"), other.pk)


@pytest.mark.parametrize("model", [Message, DeadLetter])
def test_permission_to_change_messages_opens_no_form_of_django(make_request, letters, model):
    own, _other = letters
    before = list(Message.objects.values())
    admin = admins(OwnActions)[model]

    page = admin.change_view(make_request(), str(own.pk)).render().content.decode()
    assert 'name="_save"' not in page
    assert "deletelink" not in page
    for view in (admin.change_view, admin.delete_view):
        with pytest.raises(PermissionDenied):
            view(make_request("post", post="yes"), str(own.pk))
    assert "delete_selected" not in admin.get_actions(make_request())
    assert list(Message.objects.values()) == before
