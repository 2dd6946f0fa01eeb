"""The access keys of the HTTP broker."""

from fnmatch import fnmatchcase
from typing import ClassVar, Literal

from django.db import models
from django.utils.translation import gettext_lazy as _

from ..fields import DocumentField, EpochMillisecondsField
from ..managers import AccessKeyManager
from ..queue.support.decorator import async_twin, operation
from ..timing import epoch_ms, now_ms
from ..types import RIGHTS, Right, patterns_of
from .base import GuardedModel


class AccessKey(GuardedModel):
    """A credential for the HTTP broker, with its rights. The secret itself is not stored."""

    name = models.TextField(_("name"), primary_key=True)
    digest = models.TextField(unique=True)
    rights = DocumentField(_("rights"), default=dict)
    created_at = EpochMillisecondsField(_("created at"))
    expires_at = EpochMillisecondsField(_("expires at"))
    last_used_at = EpochMillisecondsField(_("last used at"))
    revoked_at = EpochMillisecondsField(_("revoked at"))

    objects: ClassVar[AccessKeyManager[AccessKey]] = AccessKeyManager()  # type: ignore[assignment]

    class Meta:
        db_table = "mqlite_access_keys"
        verbose_name = _("access key")
        verbose_name_plural = _("access keys")
        default_permissions = ()
        permissions = [
            ("view_accesskey", "Can view access key"),
            ("add_accesskey", "Can add access key"),
            ("revoke_accesskey", "Can revoke access keys"),
        ]

    def __str__(self) -> str:
        return self.name

    @property
    def status(self) -> Literal["valid", "expired", "revoked"]:
        """The state of the key: valid, expired or revoked. The last two are final."""
        if self.revoked_at is not None:
            return "revoked"
        if self.expires_at is not None and epoch_ms(self.expires_at) <= now_ms():
            return "expired"
        return "valid"

    def allows(self, right: Right, name: str | None = None) -> bool:
        """Return whether the key has this right on the queue or topic `name`.

        `right` is "send", "listen", "manage", "tasks", "monitor", or "call" with a task's path as
        `name`. Without a name, return whether the key has the right on every queue, as operations
        on the whole broker require. Raises ValueError for another right.
        """
        if right not in RIGHTS:
            raise ValueError(f"right must be one of {', '.join(RIGHTS)}, not {right!r}")
        patterns = patterns_of(self.rights, right)
        if name is None:
            return "*" in patterns
        return any(fnmatchcase(name, pattern) for pattern in patterns)

    @operation
    def revoke(self) -> bool:
        """Revoke the key permanently; return False if it was already revoked.

        It takes effect within 5 seconds, in every process. Raises AccessKeyNotFound if the key has
        been deleted.
        """
        return AccessKey.objects.db_manager(self._state.db).revoke(self.name)

    arevoke = async_twin(revoke)
