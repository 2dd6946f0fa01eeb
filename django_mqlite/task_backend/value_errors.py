"""The errors of a stored argument or result that cannot be restored."""

from django.core.exceptions import ObjectDoesNotExist

from ..exceptions import MqliteError, Reject


class InstanceDoesNotExist(Reject, ObjectDoesNotExist):
    """A model instance in a task's arguments or return value has been deleted.

    The task fails without a retry, unless the row belongs to another database than the queue.
    """

    def __init__(self, model: str, key: str, using: str) -> None:
        self.model, self.key, self.using = model, key, using
        super().__init__("InstanceDoesNotExist", f"{model} with the key {key} no longer exists.")

    def __str__(self) -> str:
        return self.description  # tracebacks already show the reason, as the name of the class


class UnknownType(MqliteError):
    """An argument or a result has a type unknown to this version of the code."""

    def __init__(self, name: str, cause: str) -> None:
        self.name = name
        super().__init__(f"Cannot restore a value of the type {name!r}: {cause}.")
