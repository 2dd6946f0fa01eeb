"""Base of the admin pages: paged lists without counts, errors of forms, and the admin log."""

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast

from django.contrib import admin, messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.models import LogEntry
from django.contrib.admin.utils import quote
from django.contrib.admin.views.main import ChangeList
from django.core.exceptions import BadRequest, ValidationError
from django.db.models import Model, QuerySet
from django.forms import BaseForm
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import URLPattern, reverse
from django.utils.text import capfirst
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ..libsql import OutcomeUnknown
from ..models import Queue
from ..monitoring.inspection.privacy import is_masked, reader_sees
from ..tenants.schemas import current_schema
from ..transactions import write_transaction
from ..types import Page
from ..utils.validation import clamped
from .changelist import UncountedChangeList, filter_error
from .formatting import with_code
from .permissions import RestrictedAdmin
from .routes import standard_urls
from .submissions import answer_once, claim, submission_of
from .words import TITLES

STYLES = ("admin", "lists", "figures", "message", "confirm", "themes")

SELECT_ACROSS = "select_across"
"""Django's form field for an action on all matching rows instead of the selection."""

TRY_BUTTON = "_try"
"""The name of a button that checks a form without saving it."""

NOT_RUN = _("Nothing was changed. If you had to sign in again, repeat the action.")

INTERRUPTED = "mqlite_interrupted"
"""The key of the session that makes the next page show NOT_RUN. The login page does not."""

MAX_OFFSET = 10_000_000
"""The largest accepted offset, because a larger one would take minutes or overflow."""


class BaseAdmin(RestrictedAdmin):
    """Read-only pages: rows change only through the operations of the managers."""

    class Media:
        css = {"all": [f"django_mqlite/{name}.css" for name in STYLES]}

    list_per_page = 50
    show_full_result_count = False
    # Facets would count the whole table once for each choice of a filter, and no index serves the
    # orders that Django's column headers would offer.
    sortable_by = ()
    show_facets = admin.ShowFacets.NEVER
    reported_errors: tuple[type[Exception], ...] = ()
    """Errors from saving a form that are reported to the user instead of being raised."""

    def answer(self, request: HttpRequest, view: Callable[[], HttpResponse]) -> HttpResponse:
        """Run any view: a form only once, and with texts that name only what the user may see."""

        def sees(content_type: str | None, task: str | None) -> bool:
            return self.may(request, "view_body") and not is_masked(content_type, task)

        if current_schema():
            return self.admin_site.admin_view(self._elsewhere)(request)
        is_form = request.method == "POST" and "csrfmiddlewaretoken" in request.POST
        if is_form and not self.admin_site.has_permission(request):
            request.session[INTERRUPTED] = True
        with reader_sees(sees):
            response = answer_once(self, request, view) if is_form else view()
        if isinstance(response, TemplateResponse) and request.session.pop(INTERRUPTED, False):
            messages.warning(request, NOT_RUN)
        return response

    def _elsewhere(self, request: HttpRequest) -> HttpResponse:
        context = {**self.admin_site.each_context(request), "title": gettext("Page not found")}
        return TemplateResponse(request, "admin/django_mqlite/elsewhere.html", context, status=404)

    def get_urls(self) -> list[URLPattern]:
        return standard_urls(self)

    def log_addition(self, request: HttpRequest, obj: Any, message: Any) -> LogEntry:
        claim(request)
        return super().log_addition(request, obj, message)

    def log_change(self, request: HttpRequest, obj: Any, message: Any) -> LogEntry:
        claim(request)
        return super().log_change(request, obj, message)

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[ChangeList]:
        return UncountedChangeList

    def lookup_allowed(self, lookup: str, value: Any, request: HttpRequest | None = None) -> bool:
        """Allow only the filters of the list: ?lock_token__startswith=… would reveal the token."""
        filters = self.list_filter if request is None else self.get_list_filter(request)
        return lookup in {getattr(filter, "parameter_name", None) for filter in filters}

    def response_action(
        self, request: HttpRequest, queryset: QuerySet[Any], *args: Any, **options: Any
    ) -> HttpResponse | None:
        """Run an action; raise BadRequest for ids that no list contains."""
        if filter_error(request):
            text = gettext("Nothing was changed, because a filter is not valid.")
            self.message_user(request, text, messages.ERROR)
            return None
        try:
            keys = [
                self.opts.pk.to_python(key) for key in request.POST.getlist(ACTION_CHECKBOX_NAME)
            ]
        except ValidationError as error:
            raise BadRequest("invalid selection") from error
        if any(isinstance(key, int) and key != clamped(key) for key in keys):
            raise BadRequest("invalid selection")
        return super().response_action(request, queryset, *args, **options)

    def changeform_view(
        self,
        request: HttpRequest,
        object_id: str | None = None,
        form_url: str = "",
        extra_context: dict[str, Any] | None = None,
    ) -> HttpResponse:
        """Show the form again with what was typed if saving it raises one of `reported_errors`."""
        arguments = request, object_id, form_url, extra_context
        if request.method != "POST":
            return super().changeform_view(*arguments)
        if TRY_BUTTON not in request.POST:
            try:
                with write_transaction(Queue.objects.database):
                    return super().changeform_view(*arguments)
            except self.reported_errors as error:
                request.mqlite_error = error  # type: ignore[attr-defined]
        # Nothing is saved, so leave out Django's transaction, which may need the write lock.
        return self._changeform_view(*arguments)  # type: ignore[attr-defined, no-any-return]

    def get_form(self, request: HttpRequest, *args: Any, **options: Any) -> Any:
        """Return the form, which is invalid if saving it has just raised an error."""
        form_class = super().get_form(request, *args, **options)
        if not hasattr(request, "mqlite_error"):
            return form_class
        error: Exception = request.mqlite_error
        field_of = self.field_of

        class RefusedForm(form_class):  # type: ignore[misc, valid-type]
            def clean(self) -> Any:
                cleaned = super().clean()
                field = field_of(error, self)
                self.add_error(field if field in self.fields else None, nothing_changed(error))
                return cleaned

        return RefusedForm

    def field_of(self, error: Exception, form: BaseForm) -> str | None:
        """Return the name of the form field that caused one of `reported_errors`, or None."""
        return None

    def find(self, request: HttpRequest, queryset: QuerySet[Any], position: str | None) -> Page:
        """Return the ids of the page at `position`; raise ValueError for an invalid position."""
        start = int(position or 0)
        if not 0 <= start <= MAX_OFFSET:
            raise ValueError(f"invalid position {position!r}")
        end = start + self.list_per_page
        ids = tuple(queryset.values_list("pk", flat=True)[start : end + 1])
        is_last = len(ids) <= self.list_per_page
        return Page(ids=ids[: self.list_per_page], next=None if is_last else str(end))

    def rows_of(self, request: HttpRequest, ids: Sequence[Any]) -> list[Model]:
        """Return the rows of one page of the list that the user may view, in the order of `ids`."""
        rows = self.get_page_queryset(request).in_bulk(ids)
        return [
            rows[id] for id in ids if id in rows and self.has_view_permission(request, rows[id])
        ]

    def get_page_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """Return the queryset that reads the columns of the list."""
        return self.get_queryset(request)

    def url(self, name: str, *arguments: Any) -> str:
        """Return the URL of a page of this model on the admin site that it is registered with.

        The first argument is a primary key. Unquoted, the view would read "_24" in it as "$".
        """
        view = f"admin:{self.opts.app_label}_{self.opts.model_name}_{name}"
        args = [*map(quote, arguments[:1]), *arguments[1:]]
        return reverse(view, args=args, current_app=self.admin_site.name)

    def page_or_list_url(self, request: HttpRequest, id: int) -> str:
        """Return the URL of a row's page if the user may view it, or else of the list."""
        is_visible = self.get_object(request, str(id)) is not None
        return self.url("change", id) if is_visible else self.url("changelist")

    def render(
        self,
        request: HttpRequest,
        template: str,
        *,
        status: int = 200,
        is_result: bool = False,
        **context: Any,
    ) -> TemplateResponse:
        """Return a page of the app from one of its templates.

        `is_result` marks the answer to a change. Its context is stored for a repeated request.
        """
        if is_result:
            submission = submission_of(request)
            submission.page = {"template": template, "is_result": True, **context}
            context["submission"] = submission
        request.current_app = self.admin_site.name
        defaults = {**self.admin_site.each_context(request), "opts": self.opts, "media": self.media}
        path = f"admin/django_mqlite/{template}.html"
        return TemplateResponse(request, path, defaults | self.frame() | context, status=status)

    def frame(self) -> dict[str, Any]:
        """Return the context of the title and the breadcrumbs, in the words of the project."""
        opts = self.opts
        named = SimpleNamespace(
            app_label=opts.app_label,
            app_config=opts.app_config,
            model_name=opts.model_name,
            verbose_name_plural=TITLES.get(self.model, capfirst(opts.verbose_name_plural)),
        )
        return {"title": named.verbose_name_plural, "named_opts": named}

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        context = self.frame() | {"is_list": True} | (extra_context or {})
        return super().changelist_view(request, context)

    def history_view(
        self, request: HttpRequest, object_id: str, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        frame = self.frame()
        context = {"module_name": frame["title"], "opts": frame["named_opts"]} | (
            extra_context or {}
        )
        return super().history_view(request, object_id, context)


class EditForm(BaseForm):
    """A form whose `changed_data` are the fields that differ from what its page has shown.

    Saving only those keeps what others have changed since the page was loaded.
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        for name, field in self.fields.items():
            was_shown = self.add_initial_prefix(name) in self.data
            field.show_hidden_initial = was_shown or not self.is_bound


def validated[**P, T](check: Callable[P, T], *args: P.args, **options: P.kwargs) -> T:
    """Return the result of a check for a form; raise its ValueError as a ValidationError."""
    try:
        return check(*args, **options)
    except ValueError as error:
        raise ValidationError(str(error)) from error


def nothing_changed(error: Exception) -> str:
    if isinstance(error, OutcomeUnknown):
        return with_code(str(error))
    return with_code(gettext("Nothing was changed: %(error)s") % {"error": error})


def not_posted(request: HttpRequest, url: str) -> HttpResponse:
    """Answer a GET for the URL of a button, with which the login page continues an action."""
    if INTERRUPTED not in request.session:
        messages.warning(request, NOT_RUN)
    return HttpResponseRedirect(url)


def log(request: HttpRequest, objects: Sequence[Model], action_flag: int, text: str) -> None:
    """Add an entry for each object to the admin log, in the transaction that changes them.

    `text` is not translated, because users of any language read the log.
    """
    if objects:
        claim(request)
    LogEntry.objects.log_actions(
        user_id=cast("int", request.user.pk),
        queryset=objects,
        action_flag=action_flag,
        change_message=text,
    )


def selects_all(request: HttpRequest) -> bool:
    """Return whether the action is on all matching messages instead of a selection."""
    return request.POST.get(SELECT_ACROSS) == "1"
