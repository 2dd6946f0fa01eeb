"""A list is one span."""

from django_mqlite.utils import tracing
from tests.integration.monitoring.test_tracing import deliveries, exporter  # noqa: F401 - a fixture

from .support import enqueue


def test_span_of_a_list_links_to_the_traces_of_its_calls(define, start_worker, exporter):  # noqa: F811
    index, origins = define(size=500), []
    for items in ([0, 1], *([n] for n in range(2, 140))):
        with tracing._tracer().start_as_current_span("GET /order") as request:
            enqueue(index, items)
        origins.append(request.get_span_context().trace_id)

    start_worker(index.queue_name).step()

    (span,) = deliveries(exporter)
    assert span.attributes["messaging.batch.message_count"] == 140
    assert "messaging.message.id" not in span.attributes
    assert [link.context.trace_id for link in span.links] == origins[: tracing.MAX_LINKS]
