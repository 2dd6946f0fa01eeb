"""The errors of a stored argument or result that cannot be restored."""

from typing import NoReturn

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


class Missing:
    """A stand-in for a value that a workflow cannot restore. Using it raises the error."""

    def __init__(self, error: BaseException) -> None:
        self._error = error

    def __repr__(self) -> str:
        return f"<missing value: {self._error}>"

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(name) if name.startswith("_") else self._error

    def _use(self, *args: object) -> NoReturn:
        raise self._error

    __bool__ = __eq__ = __hash__ = __str__ = __format__ = __getitem__ = __iter__ = __len__ = _use
