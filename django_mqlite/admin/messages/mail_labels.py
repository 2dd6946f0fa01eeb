"""The filter by the label of a mail."""

from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext_lazy as _

from ...models import Message
from ...queue.selection.labels import with_label_in_any_tenant
from .filters import TextFilter


class LabelFilter(TextFilter):
    title = _("mail label")
    parameter_name = "label"
    is_private = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        label = self.value()
        return queryset.filter(with_label_in_any_tenant(label)) if label else queryset
