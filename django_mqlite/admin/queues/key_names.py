"""Limit keys and groups as an operator reads and types them: hidden, or with their tenant."""

from functools import cached_property

from django.apps import apps
from django.conf import settings
from django.utils.translation import gettext

from ...handlers.middleware import scope_of, separators
from ...tenants.names import MARK, digest_of, suffix_of
from ...tenants.schemas import SCHEMA, has_schemas, public_schema
from ...utils.formatting import printable


class KeyNames:
    """The stored names of one page. Without `are_shown`, the user may not see them."""

    def __init__(self, *, are_shown: bool = True) -> None:
        self.are_shown = are_shown

    @cached_property
    def has_schemas(self) -> bool:
        """True if a schema of django-tenants is all that identifies a tenant."""
        return has_schemas() and len(separators()) == 1

    @cached_property
    def _schemas(self) -> dict[str, str]:
        """The name of each tenant's schema, by its suffix."""
        return {_suffix_for(name): name for name in schema_names()} if self.has_schemas else {}

    def shown(self, name: str) -> str:
        """Return a stored name, with its tenant instead of the suffix if that is known."""
        if not self.are_shown:
            return gettext("hidden")
        plain, tenant = self.split(name)
        return printable(f"{plain} ({tenant})" if tenant else name)

    def scope(self, key: str | None, group: str | None) -> str:
        """Return what a pause applies to, such as `key customer-9`."""
        if key is not None:
            return gettext("key %(key)s") % {"key": self.shown(key)}
        if group is not None:
            return gettext("group %(group)s") % {"group": self.shown(group)}
        return gettext("the whole queue")

    def split(self, name: str) -> tuple[str, str]:
        """Return the plain name and the schema, or else the stored name and ""."""
        tenant = (suffix := suffix_of(name)) and self._schemas.get(suffix, "")
        return name.removesuffix(suffix) if tenant else name, tenant

    def stored(self, name: str, tenant: str) -> str:
        """Return the stored form of a name. Raises LookupError for an unknown tenant."""
        if tenant in ("", public_schema()):
            return name
        if (suffix := _suffix_for(tenant)) not in self._schemas:
            raise LookupError(tenant)
        return name.removesuffix(suffix) + suffix


def schema_names() -> list[str]:
    tenants = apps.get_model(settings.TENANT_MODEL)  # type: ignore[misc]
    return list(tenants.objects.values_list("schema_name", flat=True))


def _suffix_for(schema: str) -> str:
    return MARK + digest_of(scope_of({SCHEMA: schema}))
