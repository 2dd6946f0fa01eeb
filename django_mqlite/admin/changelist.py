"""The list behind the admin pages: paged without counts, and empty if a filter is invalid."""

from typing import Any

from django.contrib.admin.options import IncorrectLookupParameters
from django.contrib.admin.views.main import PAGE_VAR, SEARCH_VAR, ChangeList
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.text import capfirst
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ..types import Page
from .formatting import LazyText, preview
from .words import shown_name

FIELD = "admin/django_mqlite/filter_field.html"
"""The template of the filters that are fields of the search form."""

NOT_VALID = _("This value is not valid.")


class InvalidFilter(IncorrectLookupParameters):
    """The reason why a list has no rows, and the parameter of its URL that causes it, if known."""

    def __init__(self, text: LazyText, parameter: str | None = None, label: LazyText = "") -> None:
        super().__init__(f"{capfirst(label)}: {text}" if label else str(text))
        self.parameter = parameter


def filter_error(request: HttpRequest) -> InvalidFilter | None:
    """Return the error that reading the request's list has found."""
    return getattr(request, "mqlite_filter_error", None)


class UncountedChangeList(ChangeList):
    """One page of a list, read without counting the rows.

    The ids of the page are read first, then the rows: a query for whole rows would sort them, or
    read many only to skip them.
    """

    model_admin: Any

    def get_queryset(self, request: HttpRequest, exclude_parameters: Any = None) -> QuerySet[Any]:
        """Select nothing if a filter is invalid. Django would redirect to the whole list."""
        self.filter_specs = []  # a project's filter can raise before Django sets them
        try:
            queryset = super().get_queryset(request, exclude_parameters)
        except InvalidFilter as error:
            return self._refuse(request, error)
        except IncorrectLookupParameters:
            return self._refuse(request, InvalidFilter(gettext("A filter is not valid.")))
        if request.GET.get(SEARCH_VAR, "").strip() and not self.query:  # Django has dropped it
            return self._refuse(request, InvalidFilter(NOT_VALID, SEARCH_VAR, gettext("search")))
        return queryset

    def _refuse(self, request: HttpRequest, error: InvalidFilter) -> QuerySet[Any]:
        vars(request)["mqlite_filter_error"] = error
        return self.root_queryset.none()

    def _find(self, request: HttpRequest) -> Page:
        if not filter_error(request):
            try:
                page: Page = self.model_admin.find(request, self.queryset, self.position)
            except ValueError as error:
                text = gettext("This page of the list does not exist.") if self.position else error
                parameter = PAGE_VAR if self.position else None
                self.queryset = self._refuse(request, InvalidFilter(str(text), parameter))
            else:
                return page
        return Page(ids=(), next=None)

    def get_results(self, request: HttpRequest) -> None:
        self.position = request.GET.get(PAGE_VAR) or None
        page = self._find(request)
        self.error = filter_error(request)
        self.next_position = page.next
        self.searched = page.searched
        self.result_list: Any = self.model_admin.rows_of(request, page.ids)
        # Equal counts keep the templates from showing a total or a selection across pages.
        self.result_count = self.full_result_count = len(self.result_list)
        self.show_full_result_count = False
        self.show_admin_actions = True
        self.can_show_all = self.multi_page = False

    def get_ordering(self, request: HttpRequest, queryset: QuerySet[Any]) -> list[Any]:
        """Ignore ?o=: any other order would sort the whole table."""
        return list(self.model_admin.get_ordering(request))

    @property
    def other_filters(self) -> list[Any]:
        """The filters that are neither a tab nor beside the search."""
        return [spec for spec in self.filter_specs if not getattr(spec, "is_prominent", False)]

    @property
    def used_other_filters(self) -> list[tuple[str, str | None]]:
        """The title and the value of each. Open, their fields would hide the rows."""
        return [
            (spec.title, preview(shown_name(self.params.get(name))))
            for spec in self.other_filters
            for name in spec.used_parameters
        ]

    @property
    def kept_params(self) -> list[tuple[str, Any]]:
        """The parameters that the search form has no field for."""
        specs: list[Any] = self.filter_specs
        fields = {SEARCH_VAR, *(spec.parameter_name for spec in specs if spec.template == FIELD)}
        return [(name, value) for name, value in self.params.items() if name not in fields]

    @property
    def url_without_error(self) -> str | None:
        """The URL of the list without the invalid parameter, or None if that is not known."""
        name = self.error and self.error.parameter
        return self.get_query_string({name: None}) if name else None

    @property
    def has_error_in_other_filter(self) -> bool:
        """True if the field with the invalid value is among the other filters."""
        name = self.error and self.error.parameter
        return any(name in spec.used_parameters for spec in self.other_filters)

    @property
    def first_page_url(self) -> str | None:
        """The URL of the first page, or None on the first page."""
        return self.get_query_string(remove=[PAGE_VAR]) if self.position else None

    @property
    def next_page_url(self) -> str | None:
        """The URL of the next page, or None on the last page."""
        next_position = self.next_position
        return self.get_query_string({PAGE_VAR: next_position}) if next_position else None
