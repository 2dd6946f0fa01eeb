"""For each agent: the command and variables that start it, and the format of its reports."""

import json
from typing import NamedTuple

import msgspec


class Reports(NamedTuple):
    """The names of the transactions or root spans, and the messages of the errors."""

    names: list[str]
    errors: list[str]


class Agent:
    """No agent; a test may still point a tool at the stub."""

    command = ()
    settings = ""
    decorator = ""
    """The path of the function that returns its decorator for traced functions."""
    uses_tls = False

    def __init__(self, stub, directory):
        self.stub, self.directory = stub, directory

    def variables(self):
        return {}


class Datadog(Agent):
    command = ("ddtrace-run",)
    decorator = "ddtrace.trace:tracer.wrap"

    def variables(self):
        return {"DD_TRACE_AGENT_URL": self.stub.url}

    def traces(self):
        """Return the spans of each trace, with the root first."""
        payloads = map(msgspec.msgpack.decode, self.stub.bodies("/v0.5/traces"))
        return [[_span(s, texts) for s in trace] for texts, traces in payloads for trace in traces]

    def reports(self):
        roots = [trace[0] for trace in self.traces()]
        errors = [root["error.message"] for root in roots if "error.message" in root]
        return Reports([root["resource"] for root in roots], errors)


def _span(fields, texts):
    """Return the tags of a span in Datadog's format 0.5, which refers to texts by their index."""
    resource, meta, metrics = fields[2], fields[9], fields[10]
    tags = {texts[key]: texts[value] for key, value in meta.items()}
    numbers = {texts[key]: value for key, value in metrics.items()}
    return {"resource": texts[resource], **tags, **numbers}


class NewRelic(Agent):
    command = ("newrelic-admin", "run-program")
    decorator = "newrelic.agent:background_task"
    uses_tls = True

    def variables(self):
        lines = [f"utilization.detect_{cloud} = false" for cloud in ("aws", "azure", "gcp")]
        (self.directory / "newrelic.ini").write_text("\n".join(["[newrelic]", *lines]))
        return {
            "NEW_RELIC_CONFIG_FILE": str(self.directory / "newrelic.ini"),
            "NEW_RELIC_HOST": "localhost",
            "NEW_RELIC_PORT": str(self.stub.server_port),
            "NEW_RELIC_CA_BUNDLE_PATH": str(self.directory / "authority.pem"),
            "NEW_RELIC_LICENSE_KEY": "0" * 40,
            "NEW_RELIC_STARTUP_TIMEOUT": "10",  # or it drops the transactions before its handshake
        }

    def reports(self):
        def values(method, key):
            batches = map(json.loads, self.stub.bodies(f"method={method}"))
            return [event[0][key] for *_, events in batches for event in events]

        names = [name.rpartition("/")[2] for name in values("analytic_event_data", "name")]
        return Reports(names, values("error_event_data", "error.message"))


class Elastic(Agent):
    settings = 'INSTALLED_APPS += ["elasticapm.contrib.django"]\n'
    decorator = "elasticapm:capture_span"

    def variables(self):
        return {
            "ELASTIC_APM_SERVER_URL": self.stub.url,
            "ELASTIC_APM_SERVICE_NAME": "shop",
            "ELASTIC_APM_CLOUD_PROVIDER": "none",
        }

    def events(self, kind):
        lines = b"".join(self.stub.bodies("/intake/v2/events")).splitlines()
        return [event[kind] for event in map(json.loads, lines) if kind in event]

    def reports(self):
        names = [transaction["name"] for transaction in self.events("transaction")]
        errors = [error["exception"]["message"] for error in self.events("error")]
        return Reports(names, [error.partition(": ")[2] for error in errors])


class OpenTelemetry(Agent):
    command = ("opentelemetry-instrument",)

    def variables(self):
        return {
            "DJANGO_SETTINGS_MODULE": "mysite.settings",  # it starts before manage.py
            "OTEL_EXPORTER_OTLP_ENDPOINT": self.stub.url,
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
        }

    def spans(self):
        from opentelemetry.proto.trace.v1.trace_pb2 import TracesData  # noqa: PLC0415

        batches = map(TracesData.FromString, self.stub.bodies("/v1/traces"))
        resources = (resource for batch in batches for resource in batch.resource_spans)
        return [span for r in resources for scope in r.scope_spans for span in scope.spans]
