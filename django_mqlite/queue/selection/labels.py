"""Select mail by its label."""

from typing import Any

from django.core.exceptions import FullResultSet
from django.db.models import F, Q
from django.db.models.sql.where import WhereNode

from ...message.mail import LABEL_PROPERTY, MAIL, MAIL_SUBJECT
from ...tenants.conditions import TenantLookup, has_properties
from ...tenants.name_field import own_tenant
from ...utils.validation import checked_text


class OfOwnTenant(TenantLookup):
    """The condition that a message belongs to the tenant of the project's own middleware."""

    prepare_rhs = False

    def active(self) -> dict[str, str]:
        return own_tenant()

    def as_sql(self, compiler: Any, connection: Any) -> Any:
        if not (tenant := self.tenant):
            raise FullResultSet
        return compiler.compile(WhereNode(has_properties(self.lhs, tenant)))


def with_label(label: str) -> Q:
    """Return the condition of with_label(). Raises TypeError or ValueError."""
    is_own = Q(OfOwnTenant(F("properties"), None))
    return with_label_in_any_tenant(checked_text(label, "label")) & is_own


def with_label_in_any_tenant(label: str) -> Q:
    """Return the condition for an operator, who may be a tenant of the project's own middleware.

    The index of the subjects leads past all messages that are not mail.
    """
    has_label = has_properties("properties", {LABEL_PROPERTY: label.strip()})
    return Q(*has_label, subject=MAIL_SUBJECT, content_type=MAIL)
