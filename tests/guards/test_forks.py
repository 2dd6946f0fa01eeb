"""A process from the tests' fork server starts and ends like a new interpreter."""

import json
import os
import signal
import sys
from subprocess import PIPE, Popen, TimeoutExpired

import psutil
import pytest

from tests.support.forks import Fork, start_module
from tests.support.source import ROOT
from tests.support.waiting import PATIENCE, wait_until

pytestmark = [
    pytest.mark.usefixtures("subprocesses"),
    pytest.mark.skipif(sys.platform != "linux", reason="the tests fork only on Linux"),
]

PROBE = "tests.guards.probe"
PIPES = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE, "text": True}


def probe(start, **variables):
    environment = os.environ | variables
    return start([sys.executable, "-m", PROBE, "a b"], cwd=ROOT, env=environment, **PIPES)


def is_forked(**variables):
    with start_module(PROBE, env=os.environ | variables, **PIPES) as process:
        return psutil.Process(process.pid).ppid() != os.getpid()


@pytest.mark.parametrize(
    ("answer", "code", "variables"),
    [("0", 0, {"SHOP": "é"}), ("3", 3, {"PYTHONUTF8": "1"}), ("no number", 1, {})],
)
def test_fork_has_the_surroundings_and_ending_of_a_new_interpreter(answer, code, variables):
    def run(start):
        with probe(start, **variables) as process:
            output, errors = process.communicate(answer, PATIENCE)
        facts, last_line = output.splitlines()
        assert (process.returncode, last_line) == (code, "at exit")
        return json.loads(facts), errors.splitlines()[-1:]

    assert run(Fork) == run(Popen)


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGKILL"])
def test_fork_runs_until_a_signal_ends_it(name):
    with probe(Fork) as process:
        process.stdout.readline()
        with pytest.raises(TimeoutExpired):
            process.wait(0)
        # Python would not handle a signal that arrives just before its read() until that returns.
        wait_until(lambda: psutil.Process(process.pid).status() == "sleeping", "the read")

        process.send_signal(signal.Signals[name])

        assert process.wait(PATIENCE) == -signal.Signals[name]


def test_process_is_forked_unless_its_path_has_other_code(pytestconfig, tmp_path):
    assert is_forked(PYTHONPATH=str(ROOT)) != pytestconfig.option.new_interpreters
    assert not is_forked(PYTHONPATH=str(tmp_path))


@pytest.mark.new_interpreter
def test_marked_test_gets_a_new_interpreter():
    assert not is_forked()
