"""Staff users with given permissions, and requests to views that are called directly."""

from types import SimpleNamespace

import pytest
from django.conf import settings
from django.contrib.auth import BACKEND_SESSION_KEY, HASH_SESSION_KEY, SESSION_KEY
from django.contrib.auth.models import Permission, User
from django.contrib.messages.storage.cookie import CookieStorage
from django.contrib.sessions.backends.db import SessionStore
from django.test import Client, RequestFactory

from django_mqlite.admin.messages import bulk_actions
from django_mqlite.handlers import Handler

VIEW = ("view_queue", "view_message", "view_deadletter", "view_subscription", "view_body")
PERMISSIONS = {
    "redrive": "redrive_message",
    "purge": "purge_message",
    "release": "release_message",
    "run_now": "change_message",
    "reschedule": "change_message",
    "cancel": "delete_message",
    "activate": "change_message",
    "discard": "discard_message",
    "prune": "prune_message",
    "empty": "empty_queue",
    "pause": "pause_queue",
}


@pytest.fixture(autouse=True)
def _unlimited_time(monkeypatch):
    """Stop the clock of actions, so that one request does all batches on any machine."""
    monkeypatch.setattr(bulk_actions, "time", SimpleNamespace(monotonic=lambda: 0.0))


@pytest.fixture(autouse=True)
def project_handlers(monkeypatch):
    """The project has a handler, because most of these tests use plain messages."""
    handlers = {"other": Handler(queue="other", function=print)}
    monkeypatch.setattr("django_mqlite.handlers._handlers", handlers)
    return handlers


@pytest.fixture
def only_tasks(project_handlers):
    project_handlers.clear()


@pytest.fixture
def one_batch_per_request(_unlimited_time, monkeypatch):
    """Batches of two, and a clock on which each batch takes as long as a request may."""
    monkeypatch.setattr("django_mqlite.queue.support.batches.BATCH", 2)
    monkeypatch.setattr(bulk_actions, "MAX_SECONDS", 1.5)
    monkeypatch.setattr(bulk_actions.time, "monotonic", iter(range(1000)).__next__)


def client_of(user: User) -> Client:
    """Return a client that is logged in, with fewer queries than force_login()."""
    session = SessionStore()
    session[SESSION_KEY] = str(user.pk)
    session[BACKEND_SESSION_KEY] = settings.AUTHENTICATION_BACKENDS[0]
    session[HASH_SESSION_KEY] = user.get_session_auth_hash()
    session.save()
    client = Client()
    client.cookies[settings.SESSION_COOKIE_NAME] = session.session_key
    return client


@pytest.fixture
def make_staff(db):
    """Log in a staff user who has only these permissions of the app."""

    def make(*codenames: str) -> Client:
        user = User.objects.create_user(f"staff {User.objects.count()}", is_staff=True)
        own = Permission.objects.filter(content_type__app_label="django_mqlite")
        permissions = dict(own.order_by().values_list("codename", "pk"))
        user.user_permissions.add(*(permissions[codename] for codename in codenames))
        return client_of(user)

    return make


@pytest.fixture
def viewer(make_staff):
    return make_staff(*VIEW)


@pytest.fixture
def operator(make_staff):
    """A user with the permissions of all actions."""
    return make_staff(*VIEW, *PERMISSIONS.values())


@pytest.fixture
def make_request(db):
    """Return a function that makes a superuser's request with these fields."""
    user = User.objects.create_superuser("boss")

    def make(method="get", **data):
        request = getattr(RequestFactory(), method)("/", data)
        request.user = user
        request._dont_enforce_csrf_checks = True
        request._messages = CookieStorage(request)
        return request

    return make
