"""An edited call is checked, and gets its keys, as if it were enqueued with the new arguments."""

from datetime import date
from functools import wraps

import pytest
from django.contrib.auth.models import Group
from django.tasks import task

from django_mqlite import Reject
from django_mqlite.exceptions import UniqueKeyTaken
from django_mqlite.message import TASK
from django_mqlite.models import DeadLetter, Message
from django_mqlite.task_backend import task_options
from django_mqlite.testing import drain
from tests.support.operations import claim_one, overwrite, row_of

pytestmark = [
    pytest.mark.django_db,
    pytest.mark.rule("7.6"),
    pytest.mark.usefixtures("tasks_queue"),
]

KEYS = ("unique_key", "group_id", "line", "limit_key", "correlation_id", "body")


@task()
@task_options(
    unique="statement-{account}", group_id="account-{account}", correlation_id="c-{account}"
)
def statement(account):
    if account == 17 and not Group.objects.exists():
        raise Reject("Closed")
    return f"statement of {account}"


@task()
@task_options(unique=True, limit_key="tenant-{account}")
def hashed(account):
    pass


@task()
@task_options(unique="sync-{account}", debounce=10)
def debounced(account):
    pass


@task()
def plain(account):
    pass


def forwarding(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@task()
@task_options(unique=True)
@forwarding
def wrapped(account):
    pass


class Tenant:
    separates_unique_keys = True
    name = None

    def on_enqueue(self, message):
        return self.name and {"tenant": self.name}


def failed(task, *args, **kwargs):
    letter = Message.objects.get(message_id=task.enqueue(*args, **kwargs).id)
    letter_set = Message.objects.filter(pk=letter.pk)
    assert letter_set.discard() == 1
    return letter_set.get()


def edit(letter, *args, **kwargs):
    return DeadLetter.objects.redrive_with(letter.pk, {"args": list(args), "kwargs": kwargs})


def keys_of(message):
    return Message.objects.values(*KEYS).get(pk=message.pk)


def test_next_call_for_the_old_account_gets_its_own_result():
    edited = statement.enqueue(17)
    (letter,) = drain("default")
    edit(letter, 18)
    Group.objects.create(name="reopened")

    old, new = statement.enqueue(17), statement.enqueue(18)
    drain("default")

    assert new.id == edited.id != old.id
    assert [statement.get_result(r.id).return_value for r in (old, new)] == [
        "statement of 17",
        "statement of 18",
    ]


@pytest.mark.parametrize(
    "task",
    [
        statement,
        hashed,
        debounced,
        plain.using(unique="u-{account}", limit_key="k-{0}"),
        plain.using(group_id="literal-{account}", correlation_id="c"),
        statement.using(group_id="other", unique=False),
    ],
)
def test_edited_call_has_the_keys_of_a_new_call(task, message_of):
    expected = keys_of(message_of(task.enqueue(18)))
    Message.objects.all().delete()

    assert keys_of(edit(failed(task, 17), 18)) == expected


def test_format_that_the_task_no_longer_declares_is_not_a_literal_group():
    letter = failed(statement, 17)
    options = '{"group_id": "customer-{account}"}'
    overwrite(Message.objects.all(), properties={"backend": "default", "options": options})

    assert edit(letter, 18).group_id == "account-18"


def test_edited_call_keeps_the_tenant_of_its_unique_key(settings, monkeypatch):
    settings.MQLITE = {"MIDDLEWARE": [f"{__name__}.Tenant"]}
    with monkeypatch.context() as request:
        request.setattr(Tenant, "name", "acme")
        letter = failed(statement, 17)

    copy = edit(letter, 18)

    assert statement.enqueue(18).id != copy.message_id
    monkeypatch.setattr(Tenant, "name", "acme")
    assert statement.enqueue(18).id == copy.message_id


def test_call_whose_tenant_digest_is_lost_gets_no_shared_key(settings):
    settings.MQLITE = {"MIDDLEWARE": [f"{__name__}.Tenant"]}
    letter = failed(debounced, 17)
    overwrite(Message.objects.all(), unique_key=None)

    assert edit(letter, 18).unique_key is None


def test_edit_is_refused_while_a_call_has_the_new_key(message_of):
    letter, holder = failed(statement, 17), message_of(statement.enqueue(18))

    with pytest.raises(UniqueKeyTaken, match=f"#{holder.pk} is unfinished.*statement-18"):
        edit(letter, 18)


def test_edit_is_refused_while_a_call_has_a_former_key():
    letter, holder = failed(wrapped, 17), wrapped.enqueue(account=18)
    former = (
        wrapped.get_backend().drafter(wrapped).draft((), {"account": 18}).equal_keys.split()[-1]
    )
    overwrite(Message.objects.filter(message_id=holder.id), unique_key=former)

    with pytest.raises(UniqueKeyTaken):
        edit(letter, 18)


def test_child_of_a_task_that_has_gained_keys_stays_a_valid_child():
    letter = failed(statement, 17)
    as_stored = {"unique_key": None, "limit_key": "acme", "reply_to": "workflow:1"}
    overwrite(Message.objects.all(), **as_stored)

    copy = edit(letter, 18)

    assert (copy.unique_key, copy.limit_key, copy.group_id) == (None, "acme", "account-18")


def test_old_key_does_not_keep_a_call_from_being_edited():
    letter = failed(statement, 17)
    statement.enqueue(17)

    assert edit(letter, 18).state == "active"


def test_debounced_repeat_waits_for_the_edited_call(clock):
    letter = failed(debounced, 17)
    clock.advance(11)  # past the due time that it had when it was discarded
    edit(letter, 18)
    running = claim_one("default")
    debounced.enqueue(18)
    clock.advance(11)

    assert not drain("default")
    running.complete()
    assert len(drain("default")) == 1


@pytest.mark.parametrize(
    ("data", "error"),
    [
        ({"args": [], "kwargs": {"acount": 18}}, "no parameter 'acount'. Did you mean 'account'"),
        ({"args": [], "kwargs": {}}, "missing a required argument"),
        ({"args": ["x" * 2_000], "kwargs": {}}, "unique_key"),
        ({"args": [date(2026, 1, 1)], "kwargs": {}}, "Unsupported type"),
        ({"args": [18], "kwargs": {}, "queue": "other"}, "The data of a task must be"),
        ("18", "The data of a task must be"),
    ],
)
def test_call_that_an_enqueue_would_refuse_is_refused(data, error):
    letter = failed(statement, 17)
    before = row_of(letter)

    with pytest.raises((TypeError, ValueError), match=error):
        DeadLetter.objects.redrive_with(letter.pk, data)

    assert (row_of(letter), Message.objects.count()) == (before, 1)


def test_call_of_a_missing_task_is_edited_only_if_it_has_no_key():
    letter, keyless = failed(statement, 17), failed(plain, 17)
    overwrite(Message.objects.all(), subject=f"{__name__}.removed")

    with pytest.raises(ValueError, match=f"#{letter.pk} cannot be edited: .*removed"):
        edit(letter, 18)
    assert edit(keyless, 18).data["args"] == [18]


def test_damaged_body_can_be_repaired():
    letter = failed(plain, 17)
    overwrite(Message.objects.all(), body=b"{")

    copy = edit(letter, 18)

    assert (copy.content_type, copy.data) == (TASK, {"args": [18], "kwargs": {}})


def test_typed_argument_is_edited_in_its_stored_form(set_tasks, message_of):
    set_tasks(OPTIONS={"TYPED_ARGUMENTS": True})
    old, new = (Group.objects.create(name=name) for name in "ab")
    letter = failed(statement, old)
    expected = keys_of(failed(statement, new))

    def pointing_to(key):
        return letter.data | {"value": {"args": [key], "kwargs": {}}}

    with pytest.raises(ValueError, match="Group with the key 0 no longer exists"):
        DeadLetter.objects.redrive_with(letter.pk, pointing_to(0))
    assert keys_of(DeadLetter.objects.redrive_with(letter.pk, pointing_to(new.pk))) == expected
