"""Middleware with the calls that docs/monitoring.md names for New Relic and Elastic."""

from contextlib import contextmanager


class NewRelicMiddleware:
    def around_delivery(self, message):
        from newrelic import agent  # noqa: PLC0415 - only in a project with this agent

        return agent.BackgroundTask(agent.application(), message.subject or message.queue)


class ElasticMiddleware:
    @contextmanager
    def around_delivery(self, message):
        import elasticapm  # noqa: PLC0415

        client = elasticapm.get_client()
        client.begin_transaction("task")
        try:
            yield
        except Exception:
            client.capture_exception()
            elasticapm.set_transaction_outcome("failure")
            raise
        finally:
            client.end_transaction(message.subject or message.queue)
