"""The undocumented parts of Django that the admin pages and the commands rely on."""

import inspect
import io

import pytest
from django.contrib import admin
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME, ActionForm
from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.admin.options import IncorrectLookupParameters
from django.contrib.admin.views.main import PAGE_VAR, SEARCH_VAR, ChangeList
from django.contrib.auth.models import Group, User
from django.core.management.base import BaseCommand, CommandParser, OutputWrapper
from django.test import RequestFactory
from django.urls import URLResolver
from django.urls.resolvers import RoutePattern

from django_mqlite.admin.messages.bulk_actions import SELECT_ACROSS
from django_mqlite.models import AccessKey, DeadLetter

pytestmark = pytest.mark.sample


@pytest.fixture
def get(db):
    """Return a function that makes a superuser's request with these parameters."""
    user = User.objects.create_superuser("boss")

    def make(**parameters):
        request = RequestFactory().get("/", parameters)
        request.user = user
        return request

    return make


@pytest.fixture
def groups():
    """An admin without any override."""
    return admin.ModelAdmin(Group, admin.site)


@pytest.mark.parametrize(
    ("method", "parameters"),
    [
        (admin.ModelAdmin.changeform_view, ["request", "object_id"]),
        (admin.ModelAdmin._changeform_view, ["request", "object_id", "form_url", "extra_context"]),
        (admin.ModelAdmin.log_addition, ["request", "obj", "message"]),
        (admin.ModelAdmin.log_change, ["request", "obj", "message"]),
        (admin.ModelAdmin.construct_change_message, ["request", "form", "formsets", "add"]),
        (admin.ModelAdmin.get_model_perms, ["request"]),
        (admin.ModelAdmin.get_object, ["request", "object_id", "from_field"]),
        (admin.ModelAdmin.has_view_or_change_permission, ["request", "obj"]),
        (admin.ModelAdmin.render_change_form, ["request", "context", "add", "change"]),
        (admin.ModelAdmin.response_action, ["request", "queryset"]),
        (ChangeList.get_ordering, ["request", "queryset"]),
        (ChangeList.get_results, ["request"]),
        (BaseCommand.run_from_argv, ["argv"]),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_overridden_method_exists_with_its_parameters(method, parameters):
    _self, *names = inspect.signature(method).parameters

    assert names[: len(parameters)] == parameters


def test_get_results_sets_every_attribute_that_django_sets(get, groups):
    """UncountedChangeList.get_results() replaces Django's; only its paginator is not needed."""

    def attributes_of(model_admin):
        return set(vars(model_admin.get_changelist_instance(get())))

    own = admin.site.get_model_admin(AccessKey)

    assert attributes_of(groups) - attributes_of(own) == {"paginator"}


def test_changelist_is_in_the_context_with_params_and_query_string(get, groups):
    changelist = groups.changelist_view(get(name="a", p="1")).context_data["cl"]

    assert changelist.params == {"name": "a"}
    assert changelist.get_query_string({"id": 1}, ["name"]) == "?id=1"
    assert list(changelist.result_list) == []


def test_incorrect_lookup_parameters_redirects_the_list(get, groups, monkeypatch):
    def refuse(changelist, request):
        raise IncorrectLookupParameters

    monkeypatch.setattr(ChangeList, "get_results", refuse)

    assert groups.changelist_view(get()).url == "/?e=1"


def test_names_of_parameters_are_those_of_the_templates():
    assert (PAGE_VAR, SEARCH_VAR, ACTION_CHECKBOX_NAME) == ("p", "q", "_selected_action")
    assert set(ActionForm.base_fields) == {"action", SELECT_ACROSS}
    assert admin.ModelAdmin.action_form is ActionForm


def test_log_actions_accepts_a_list_of_objects(get):
    user = get().user

    LogEntry.objects.log_actions(
        user_id=user.pk, queryset=[user], action_flag=CHANGE, change_message="Paused."
    )

    assert list(LogEntry.objects.values_list("object_repr", "change_message")) == [
        ("boss", "Paused.")
    ]


def test_query_has_is_sliced_and_sql_with_params(db):
    """admin/permissions.py compares two query sets by their SQL."""
    rows = Group.objects.filter(name="a")
    statement, values = rows.query.sql_with_params()

    assert "WHERE" in statement
    assert values == ("a",)
    assert (rows.query.is_sliced, rows[:1].query.is_sliced) == (False, True)


def test_output_wrapper_has_style_func_and_forwards_to_its_stream():
    stream = io.StringIO()
    wrapper = OutputWrapper(stream)

    wrapper.write("a", style_func=str.upper, ending="")

    assert stream.getvalue() == "A"
    assert isinstance(OutputWrapper.style_func, property)
    assert not wrapper.isatty()


def test_command_parser_passes_called_from_command_line_to_a_subclass():
    """Without it, a wrong argument of a subcommand would end with a traceback."""

    class Subparser(CommandParser):
        pass

    subparsers = CommandParser(called_from_command_line=True).add_subparsers(parser_class=Subparser)
    subparser = subparsers.add_parser("show")

    assert isinstance(subparser, Subparser)
    assert subparser.called_from_command_line


def test_options_keep_the_declared_verbose_name():
    """apps.py replaces verbose_name, which must not change the migrations."""
    opts = DeadLetter._meta

    assert opts.original_attrs["verbose_name"] == "dead letter"


def test_resolver_caches_its_patterns_once_they_are_imported():
    resolver = URLResolver(RoutePattern(""), "tests.urls")

    assert "url_patterns" not in vars(resolver)
    assert resolver.url_patterns is vars(resolver)["url_patterns"]
