"""The files of docs/containers.md parse, and their commands and probes fit the worker.

No test runs Docker or Kubernetes.
"""

from collections.abc import Iterator
from urllib.request import urlopen

import pytest
import yaml

from django_mqlite.http.metrics import serve
from django_mqlite.management.commands.runworker import Command
from tests.support.pages import block_of
from tests.support.waiting import PATIENCE

SERVICES = yaml.safe_load(block_of("containers.md", "yaml", "# compose.yaml").text)["services"]
DEPLOYMENT = yaml.safe_load(block_of("containers.md", "yaml", "# worker.yaml").text)["spec"]
POD = DEPLOYMENT["template"]["spec"]
(CONTAINER,) = POD["containers"]
PROBES = [CONTAINER[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]


def options_of(command: list[str]) -> dict:
    assert command[:3] == ["python", "manage.py", "runworker"]
    return vars(Command().create_parser("manage.py", "runworker").parse_args(command[3:]))


@pytest.fixture
def port(transactional_db, monkeypatch) -> Iterator[int]:
    """The port of a server like the one that --metrics-port starts."""
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    server = serve("default", host="127.0.0.1", port=0)
    yield server.server_port
    server.shutdown()
    server.server_close()


def test_compose_waits_for_the_shutdown_and_shares_the_directory():
    worker = SERVICES["worker"]

    options = options_of(worker["command"])

    assert int(worker["stop_grace_period"].removesuffix("s")) > options["shutdown_timeout"]
    assert worker["volumes"] == SERVICES["web"]["volumes"]
    assert all(service["init"] for service in SERVICES.values())


def test_deployment_waits_for_the_shutdown_and_exposes_the_probed_port():
    init, command = CONTAINER["command"][:3], CONTAINER["command"][3:]

    options = options_of(command + CONTAINER["args"])

    assert init == ["tini", "-s", "--"]
    assert POD["terminationGracePeriodSeconds"] > options["shutdown_timeout"]
    assert options["metrics_host"] == "0.0.0.0"
    assert {probe["port"] for probe in PROBES} == {options["metrics_port"]}
    assert DEPLOYMENT["selector"]["matchLabels"] == DEPLOYMENT["template"]["metadata"]["labels"]


def test_worker_answers_the_probes(port):
    worker = SERVICES["worker"]
    *program, code = worker["healthcheck"]["test"]
    imports, _, request = code.partition("; ")
    configured = f":{options_of(worker['command'])['metrics_port']}/"
    assert (program, configured in request) == (["CMD", "python", "-c"], True)
    names: dict = {}
    exec(imports, names)

    responses = [
        eval(request.replace(configured, f":{port}/"), names),
        *(urlopen(f"http://127.0.0.1:{port}{probe['path']}", timeout=PATIENCE) for probe in PROBES),
    ]

    for response in responses:
        with response:
            assert response.read() == b"ok"  # any other path returns the metrics
