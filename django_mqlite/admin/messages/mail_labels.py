"""The filter by the label of a mail, and the link to it on the mail's page."""

from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...message.mail import label_of
from ...models import Message
from ...queue.selection.labels import with_label_in_any_tenant
from ...tenants.schemas import SCHEMA, has_schemas
from .content import content_of
from .filters import TextFilter
from .rows import MessageRows


class LabelFilter(TextFilter):
    title = _("mail label")
    parameter_name = "label"
    is_private = True

    def queryset(self, request: HttpRequest, queryset: QuerySet[Message]) -> QuerySet[Message]:
        label = self.value()
        return queryset.filter(with_label_in_any_tenant(label)) if label else queryset


def linked_label(model_admin: MessageRows, message: Message) -> str:
    """Return a mail's label as a link to its mailing, or "". Other tenants may use it too."""
    if not (label := label_of(message)):
        return ""
    if content_of(message).hides_label:
        return gettext("hidden")
    schema = has_schemas() and message.properties.get(SCHEMA)
    return model_admin.linked(label, label=label, **({"tenant": schema} if schema else {}))
