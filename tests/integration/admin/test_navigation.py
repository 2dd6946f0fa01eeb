"""The app's entries in the sidebar and on the index."""

import re
from types import ModuleType

import pytest
from django.contrib import admin
from django.db import OperationalError, connection
from django.test.utils import CaptureQueriesContext
from django.urls import include, path, reverse
from django.utils import translation
from django.utils.text import capfirst

from django_mqlite import handler
from django_mqlite.admin import MessageAdmin, QueueAdmin, register
from django_mqlite.admin.words import TITLES
from django_mqlite.http.metrics import metrics
from django_mqlite.models import AccessKey, Message, Queue, Subscription
from tests.support.extensions import without_tasks

from .pages import MESSAGES, text_of

INDEX = reverse("admin:index")
ENTRIES = ["Dead letters", "Messages", "Overview", "Schedules", "Statistics"]


@pytest.fixture(autouse=True)
def _no_tokens(monkeypatch):
    monkeypatch.delenv("MQLITE_TOKENS", raising=False)


@pytest.fixture
def route(settings):
    """Return a function that serves the admin and these routes."""

    def route(*routes):
        urls = ModuleType("urls")
        urls.urlpatterns = [path("admin/", admin.site.urls), *routes]
        settings.ROOT_URLCONF = urls

    route()
    return route


def entries(client, url=INDEX):
    return re.findall(r'id="django_mqlite-\w+">\s*<a [^>]*>([^<]*)', text_of(client.get(url)))


def names(site, request):
    (app,) = site.get_app_list(request)
    return [entry["name"] for entry in app["models"]]


@pytest.mark.parametrize("url", [INDEX, f"{INDEX}django_mqlite/", MESSAGES, f"{INDEX}auth/user/"])
@pytest.mark.sample
def test_entries_have_the_titles_and_unused_keys_are_left_out(admin_client, route, url):
    assert entries(admin_client, url) == ENTRIES


def test_subscriptions_are_listed_if_there_is_a_topic(admin_client, route):
    Subscription.objects.subscribe("orders", "paid")

    assert entries(admin_client) == [*ENTRIES, "Subscriptions"]


@pytest.mark.parametrize("use", ["tasks", "metrics", "handler", "tokens", "broker", "no tasks"])
def test_words_follow_the_code_and_the_settings(
    admin_client, only_tasks, route, settings, monkeypatch, use
):
    {
        "tasks": route,
        "metrics": lambda: route(path("metrics", metrics)),
        "handler": lambda: handler("jobs")(print),
        "tokens": lambda: setattr(settings, "MQLITE", {"TOKENS": ["a" * 32]}),
        "broker": lambda: route(path("mqlite/", include("django_mqlite.http.urls"))),
        "no tasks": lambda: without_tasks(monkeypatch),
    }[use]()

    page, is_plain = text_of(admin_client.get(MESSAGES)), use not in ("tasks", "metrics")

    assert entries(admin_client)[-5:-3] == (ENTRIES[:2] if is_plain else ["Calls", "Failed tasks"])
    assert ("Message queue" if is_plain else "Task queue") in page
    assert ("Enqueue a message" in page) == is_plain


def test_unlisted_page_of_keys_still_opens(admin_client, route):
    assert "Valid for" in text_of(admin_client.get(reverse("admin:django_mqlite_accesskey_add")))


@pytest.mark.parametrize("use", ["key", "setting", "variable", "broker", "metrics"])
def test_keys_are_listed_if_something_uses_them(admin_client, route, settings, monkeypatch, use):
    token = "a" * 32
    {
        "key": lambda: AccessKey.objects.create_key("shop", send=["*"]),
        "setting": lambda: setattr(settings, "MQLITE", {"TOKENS": [token]}),
        "variable": lambda: monkeypatch.setenv("MQLITE_TOKENS", token),
        "broker": lambda: route(path("mqlite/", include("django_mqlite.http.urls"))),
        "metrics": lambda: route(path("ops/", include([path("metrics", metrics)]))),
    }[use]()

    assert entries(admin_client) == entries(admin_client, MESSAGES) == ["Access keys", *ENTRIES]


def test_page_of_another_app_does_not_query_the_keys(admin_client, route):
    with CaptureQueriesContext(connection) as queries:
        admin_client.get(f"{INDEX}auth/user/")

    assert [query for query in queries if "mqlite" in query["sql"]] == []


def test_index_works_without_the_table_of_keys(admin_client, route):
    def without_table(execute, sql, *arguments):
        if AccessKey._meta.db_table in sql:
            raise OperationalError("no such table")
        return execute(sql, *arguments)

    with connection.execute_wrapper(without_table):
        assert entries(admin_client) == ENTRIES


def test_own_site_with_some_of_the_admins_has_the_titles(make_request):
    site = admin.AdminSite()

    site.register(Message, MessageAdmin)
    site.register(Queue, QueueAdmin)

    assert names(site, make_request()) == ["Messages", "Overview"]


@pytest.mark.parametrize("language", ["en", "de", "es"])
@pytest.mark.parametrize("has_handler", [False, True])
def test_each_entry_is_named_as_its_page(only_tasks, route, language, has_handler):
    if has_handler:
        handler("jobs")(print)
    reverse("admin:index")  # a request has loaded the URLconf

    with translation.override(language):
        for model, title in TITLES.items():
            assert capfirst(model._meta.verbose_name_plural) == str(title)


def test_index_offers_to_view_the_overview(admin_client, route):
    overview = reverse("admin:django_mqlite_queue_changelist")

    assert f'<a href="{overview}" class="viewlink"' in text_of(admin_client.get(INDEX))


@pytest.mark.parametrize("replaced", ["on the site before", "on the class afterwards"])
def test_order_of_the_project_is_kept(make_request, route, monkeypatch, replaced):
    site, original = admin.AdminSite(), admin.AdminSite.get_app_list

    def backwards(site, request):
        return [app | {"models": app["models"][::-1]} for app in original(site, request)]

    if replaced == "on the site before":
        site.get_app_list = lambda request: backwards(site, request)
    register(site)
    if replaced == "on the class afterwards":
        monkeypatch.setattr(admin.AdminSite, "get_app_list", backwards)

    assert names(site, make_request())[:2] == ["Statistics", "Schedules"]
