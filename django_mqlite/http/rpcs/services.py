"""The three services of the broker, and the decorator that adds an RPC to one of them."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import NoneType
from typing import Any, Literal, get_type_hints

from ...types import Right
from ...utils.tracing import within_trace
from ..authentication import Key
from ..limits import MAX_ITEMS
from ..rights import check_right, check_tasks
from ..wire import Decoder, Request, Response
from .context import Context

QUEUE_SERVICE = "/mqlite.v1.QueueService/"
ADMIN_SERVICE = "/mqlite.v1.AdminService/"

OWN_SERVICE = "/django_mqlite.v1.QueueService/"
"""The RPCs that mqlite does not have, including every new one.

A client of mqlite's must be able to tell that another broker lacks them, and mqlite refuses
unknown fields in its requests.
"""

SERVICES = (QUEUE_SERVICE, ADMIN_SERVICE, OWN_SERVICE)

ORDERS = {"queue": "orders"}
"""The queue of the examples."""

ThreadGroup = Literal["write", "read", "slow"]
"""Short writes share commits. Reads have their own threads, and so has work that may take long."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Rpc:
    """A remote procedure: its path, its function, and the right that it needs for which names."""

    path: str
    run: Callable[[Any, Context], Response]
    decode: Decoder[Request] | None
    """None if the body of the request is ignored."""

    right: Right
    or_right: Right | None
    """Another right that is enough."""

    names: Sequence[str | None]
    """The fields of the request that name a queue, a topic or a task; None means every queue."""

    threads: ThreadGroup
    max_items: int
    example: Mapping[str, object] | None
    """A request for the OpenAPI document."""

    def call(self, request: Request | None, context: Context) -> Any:
        """Run the procedure in the trace of its request, and return its response."""
        if not context.trace:
            return self.run(request, context)
        with within_trace(context.trace):
            return self.run(request, context)

    def check_rights(self, request: Any, key: Key) -> None:
        """Raise an error that names the first right that the key does not have."""
        for field in self.names:
            name = None if field is None else getattr(request, field)
            if name != "" and not (self.or_right and key.allows(self.or_right, name)):
                check_right(key, self.right, name)
        if self.right == "send":
            check_tasks(key, request.queue, getattr(request, "messages", ()))


RPCS: dict[str, Rpc] = {}
"""Every procedure of the broker by its path."""


def rpc[Function: Callable[[Any, Context], Response]](
    path: str,
    right: Right,
    *,
    or_right: Right | None = None,
    names: Sequence[str | None] = ("queue",),
    threads: ThreadGroup = "write",
    max_items: int = MAX_ITEMS,
    example: Mapping[str, object] | None = None,
) -> Callable[[Function], Function]:
    """Serve the function at this path. The arguments are the attributes of Rpc.

    The function's annotations name its request and response structs. Its docstring, and those of
    the structs, are published in the OpenAPI document.
    """

    def register(run: Function) -> Function:
        kind = get_type_hints(run)["request"]
        RPCS[path] = Rpc(
            path=path,
            run=run,
            decode=None if kind is NoneType else Decoder(kind),
            right=right,
            or_right=or_right,
            names=names,
            threads=threads,
            max_items=max_items,
            example=example,
        )
        return run

    return register
