"""The agents' reports are as docs/monitoring.md and the worker reference describe them."""

import shlex
from collections import Counter

import pytest

from tests.support.pages import block_of, python_block
from tests.support.waiting import wait_until

from .conftest import POOLS, under
from .vendors import Agent, Datadog, Elastic, NewRelic, OpenTelemetry

TASKS = "tests.agents.shop.tasks"


def attempts(site):
    names = site.agent.reports().names
    return Counter(name.removeprefix(TASKS) for name in names if name.startswith(TASKS))


def add_middleware(site):
    if isinstance(site.agent, Datadog):
        site.project.append("mysite/apm.py", python_block("monitoring.md", "class Datadog"))
        site.configure(python_block("monitoring.md", "shop.apm.").replace("shop.", "mysite."))
    else:
        path = f"tests.agents.shop.middleware.{type(site.agent).__name__}Middleware"
        site.configure(f'MQLITE["MIDDLEWARE"] = ["{path}"]\n')


@under(Datadog, NewRelic, Elastic)
@pytest.mark.parametrize("pool", ["threads", "processes", "celery prefork"])
def test_middleware_records_each_attempt_and_its_error(site, pool):
    add_middleware(site)

    with site.worker(pool):
        site.play("successes_and_a_failure", with_agent=False)

    assert attempts(site) == {".plain": 1, ".coroutine": 1, ".failing": 2, ".in_celery": 1}
    assert site.agent.reports().errors.count("out of stock") == 2
    if isinstance(site.agent, Elastic):
        outcomes = [event["outcome"] for event in site.agent.events("transaction")]
        assert outcomes.count("failure") == 2


@under(Datadog, NewRelic, Elastic)
def test_only_celery_tasks_are_recorded_without_a_middleware(site):
    with site.worker("celery prefork"):
        site.play("successes_and_a_failure", with_agent=False)

    assert attempts(site) == {".in_celery": 1}


@under(Datadog)
def test_sampling_rule_drops_only_the_queries_outside_tasks(site):
    add_middleware(site)
    (assignment,) = shlex.split(block_of("reference/workers.md", "text", "DD_TRACE").text)
    site.project.variables.update([assignment.split("=", 1)])

    with site.worker("threads"):
        site.play("successes_and_a_failure", with_agent=False)

    kept = [trace for trace in site.agent.traces() if trace[0]["_sampling_priority_v1"] > 0]
    assert len(site.agent.traces()) > len(kept) == 5
    assert all(any("shop_effect" in span["resource"] for span in trace) for trace in kept)


@under(OpenTelemetry)
@pytest.mark.parametrize("pool", POOLS)
def test_opentelemetry_traces_the_queries_of_tasks_but_no_polls(site, pool):
    with site.worker(pool):
        site.play("tasks_with_pauses", with_agent=False)

    spans = sorted(site.agent.spans(), key=lambda span: span.start_time_unix_nano)
    roots = [span for span in spans if not span.parent_span_id]
    names = [root.name for root in roots]
    after_start = names[names.index("process default") :]
    assert after_start == ["process default", "process celery", "process default"]
    assert sum('INSERT INTO \\"shop_effect' in str(span) for span in spans) == 3


@under(OpenTelemetry)
def test_worker_prints_under_opentelemetry_with_the_setting_of_the_manual(site):
    assert " serves " not in site.manage("runworker", "--burst")

    site.configure(python_block("workers.md", "LOGGING"))

    assert " serves " in site.manage("runworker", "--burst")


TRACKERS = {
    "rollbar": (
        'import rollbar; rollbar.init("key", endpoint="{url}/")',
        {"class": "rollbar.logger.RollbarHandler"},
    ),
    "bugsnag": (
        'import bugsnag as b; b.configure(api_key="k", endpoint="{url}", session_endpoint="{url}")',
        {"class": "bugsnag.handlers.BugsnagHandler"},
    ),
    "honeybadger": (
        'import os; os.environ["HONEYBADGER_ENDPOINT"] = "{url}"',
        {"class": "honeybadger.contrib.logger.HoneybadgerHandler", "api_key": "key"},
    ),
}


@under(Agent)
@pytest.mark.parametrize("tracker", TRACKERS)
def test_log_handler_of_a_tracker_gets_one_report_of_a_failed_task(site, tracker):
    setup, handler = TRACKERS[tracker]
    handlers = {"tracker": {**handler, "level": "ERROR"}}
    logging = {"version": 1, "disable_existing_loggers": False, "handlers": handlers}
    logging["root"] = {"handlers": ["tracker"]}
    site.configure(f"{setup.format(url=site.agent.stub.url)}\nLOGGING = {logging}\n")

    with site.worker("threads"):
        site.play("successes_and_a_failure")
        wait_until(lambda: site.agent.stub.requests, "the report")

    (report,) = site.agent.stub.bodies("/")
    assert b"failing" in report
