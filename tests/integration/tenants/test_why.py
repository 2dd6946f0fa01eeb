"""An explanation names a tenant's own keys, groups and reasons, and those of no other tenant."""

import pytest

from django_mqlite import enqueue
from django_mqlite.models import Message, Queue

pytestmark = pytest.mark.rule("31.2")


@pytest.mark.parametrize("scope", ["key", "group"])
def test_pause_of_another_tenant_is_explained_without_its_names(as_tenant, make_queue, scope):
    make_queue("strict", ordering_mode="strict_fifo")
    with as_tenant("acme"):
        head = enqueue("strict", None, limit_key="ann", group_id="ann")
        Queue.objects.get(name="strict").pause(**{scope: "ann"}, reason="unpaid")
        own = Message.objects.explain(head.id)

    with as_tenant("globex"):
        other = Message.objects.explain(enqueue("strict", None).id)

    assert own.text == f"its {scope} “ann” is paused, reason: “unpaid”"
    assert other.text.endswith(f"its {scope} (hidden) is paused, reason: (hidden)")
    assert not any(word in repr(other) for word in ("ann", "unpaid", "~"))
