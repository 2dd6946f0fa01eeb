"""The benchmarks: scenarios, the packages they are compared with, and results."""

import json
import os
import re
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import psutil
import pytest

from benchmarks.__main__ import (
    BY_NAME_ONLY,
    DOCS,
    expand_names,
    fill_docs,
    main,
    run_all,
    scenarios,
)
from benchmarks.peers import (
    new_project,
    peers,
    postgresql_hand_overs,
    postgresql_peers,
    postgresql_prefork,
)
from benchmarks.peers.contenders import ENVIRONMENT, run_and_kill_children, run_script
from benchmarks.peers.new_project import CONTENDERS
from benchmarks.peers.packages import prepare, pythons
from benchmarks.peers.peers import measure_on_sqlite
from benchmarks.peers.postgresql_workflows import DECIMALS
from benchmarks.peers.rounds import selected_keys
from benchmarks.peers.servers import running_servers
from tests.releases.releases import FORMAT_3
from tests.support.source import ROOT
from tests.support.waiting import wait_until


@pytest.fixture
def command(monkeypatch, capsys):
    """Run `python -m benchmarks` in this process, without any scenario; return its output."""
    monkeypatch.setattr("benchmarks.__main__.run_all", lambda *_, **__: pytest.fail("It has run."))

    def run(*arguments: str) -> str:
        monkeypatch.setattr(sys, "argv", ["benchmarks", *arguments])
        main()
        return capsys.readouterr().out

    return run


@pytest.fixture
def listed(command) -> set[str]:
    return {line.split()[0] for line in command("list").splitlines()}


def test_scenarios_in_the_docs_are_listed(listed):
    text = DOCS.read_text(encoding="utf-8")
    named = set(re.findall(r"python -m benchmarks run (\w+)", text))
    tables = set(re.findall(r"<!-- (\w+) -->", text)) - {"end"}
    rows = set(re.findall(r"^\| `(\w+)` \|", text, re.MULTILINE))

    assert all([named, tables, rows])
    assert named | tables | rows <= listed | {"all"}


def test_scenarios_are_cited_or_compare_revisions(listed):
    cited = set(re.findall(r"`(\w+)`", DOCS.read_text(encoding="utf-8")))

    assert listed - cited == {"revisions", "postgresql_revisions"}


def test_scenarios_can_be_imported(subprocesses, tmp_path):
    imports = [f"import benchmarks.{path.parent.name}.{name}" for name, path in scenarios().items()]
    script = ["import sys, benchmarks.__main__ as main", "main.prepare(sys.argv[1])", *imports]

    subprocess.run([sys.executable, "-c", "\n".join(script), tmp_path], cwd=ROOT, check=True)


def test_scenario_all_has_no_peers_unless_compared(listed):
    everything = expand_names(["all"], compare=False)

    assert set(everything) == listed - BY_NAME_ONLY
    assert not [name for name in everything if name.startswith("postgresql")]
    assert expand_names(["all", "latency", "peers"], compare=True) == [*everything, "peers"]
    assert expand_names(["latency", "idle", "latency"], compare=False) == ["latency", "idle"]
    assert expand_names(["latency"], compare=True) == ["latency", "peers"]


@pytest.mark.parametrize(
    ("arguments", "error"),
    [(["enqeue"], "invalid choice: 'enqeue'"), (["latency", "idle", "--here"], "one scenario")],
    ids=["unknown name", "several in one process"],
)
def test_invalid_scenario_is_refused_before_any_runs(command, capsys, arguments, error):
    with pytest.raises(SystemExit) as refusal:
        command("run", *arguments)

    assert refusal.value.code == 2
    assert error in capsys.readouterr().err


def test_failed_scenario_keeps_the_results_of_others(tmp_path, monkeypatch):
    def apart(name):
        if name == "broken":
            raise RuntimeError(name)
        return {"rows": [{"name": name}]}

    monkeypatch.setattr("benchmarks.__main__.run_in_subprocess", apart)
    output = tmp_path / "results.json"

    with pytest.raises(RuntimeError):
        run_all(["latency", "broken"], docs=False, output=output, here=False)

    assert json.loads(output.read_text()) == {"latency": {"rows": [{"name": "latency"}]}}


def test_peer_is_installed_with_a_suitable_python():
    this_version = (sys.version_info.major, sys.version_info.minor)

    assert next(pythons(this_version)) == sys.executable
    assert list(pythons((3, 99))) == []


@pytest.fixture
def making(monkeypatch, tmp_path):
    """Record the commands that make an environment; they are not run, but end with the codes."""
    made: list[str] = []
    codes: list[int | type[BaseException]] = []

    def run(command, **_):
        made.append(command[2])
        code = codes.pop(0)
        if not isinstance(code, int):
            raise code
        if command[2] == "venv":
            (command[-1] / "bin").mkdir(parents=True, exist_ok=True)
            (command[-1] / "bin" / "python").touch()
        return subprocess.CompletedProcess(command, code, "", "")

    monkeypatch.setattr("benchmarks.peers.packages.ENVIRONMENTS", tmp_path)
    monkeypatch.setattr("benchmarks.peers.packages.pythons", lambda _: iter([sys.executable]))
    monkeypatch.setattr("benchmarks.peers.packages.subprocess.run", run)
    return made, codes


@pytest.mark.parametrize("codes", [[1], [0, 1]], ids=["no environment", "no package"])
def test_failed_installation_of_a_peer_is_tried_again(making, codes):
    made, answers = making
    answers += [*codes, 0, 0]

    assert prepare(ENVIRONMENT) == "could not be installed"

    assert prepare(ENVIRONMENT) == ""
    assert made[-2:] == ["venv", "pip"]


def test_incomplete_environment_is_made_again(making):
    made, answers = making
    answers += [0, KeyboardInterrupt, 0, 0]
    with pytest.raises(KeyboardInterrupt):
        prepare(ENVIRONMENT)

    assert [prepare(ENVIRONMENT), prepare(ENVIRONMENT)] == ["", ""]

    assert made == ["venv", "pip", "venv", "pip"]


def test_environment_for_other_packages_is_made_again(making):
    made, answers = making
    answers += [0, 0, 0, 0]

    prepare(ENVIRONMENT)
    prepare(replace(ENVIRONMENT, packages=("huey==1",)))

    assert made == ["venv", "pip", "venv", "pip"]


def test_processes_of_a_peer_end_with_the_peer(subprocesses):
    script = (
        "import subprocess, sys; quiet = subprocess.DEVNULL;"
        "left = [sys.executable, '-c', 'import threading; threading.Event().wait(600)'];"
        "print(subprocess.Popen(left, stdout=quiet, stderr=quiet).pid)"
    )

    process = run_and_kill_children([sys.executable, "-c", script], {})

    wait_until(lambda: has_ended(int(process.stdout)), "the left process to end")


def has_ended(pid: int) -> bool:
    """Return whether a process has ended; an orphan may stay a zombie."""
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def test_peer_without_a_suitable_python_is_not_measured(monkeypatch, tmp_path):
    monkeypatch.setattr("benchmarks.peers.packages.ENVIRONMENTS", tmp_path)

    reason = prepare(replace(ENVIRONMENT, min_python=(3, 99)))

    assert reason == "needs Python 3.99, which is not installed"


@pytest.mark.parametrize(
    ("selection", "keys"), [("", list(CONTENDERS)), ("celery,tasks", ["tasks", "celery"])]
)
def test_environment_selects_contenders(monkeypatch, selection, keys):
    monkeypatch.setenv("MQLITE_BENCHMARK_CONTENDERS", selection)

    assert selected_keys(CONTENDERS) == keys


def test_unknown_contender_is_refused(monkeypatch):
    monkeypatch.setenv("MQLITE_BENCHMARK_CONTENDERS", "tasks,celeri")

    with pytest.raises(SystemExit, match="'celeri' is not a contender"):
        selected_keys(CONTENDERS)


@pytest.fixture
def this_environment(subprocesses, monkeypatch):
    """Measure contenders with this interpreter, without installing the peers."""
    environment = SimpleNamespace(python=sys.executable)
    monkeypatch.setattr("benchmarks.peers.contenders.ENVIRONMENT", environment)
    monkeypatch.setattr("benchmarks.peers.servers.prepare", lambda _: "")


@pytest.mark.parametrize("scenario", [peers, postgresql_peers])
def test_real_task_is_measured_first(monkeypatch, scenario):
    monkeypatch.setattr("benchmarks.peers.contenders.Contender.version", lambda _: "")
    monkeypatch.delenv("MQLITE_BENCHMARK_PARTS", raising=False)
    measured = []

    def measure(contender):
        measured.append(contender.measurement)
        return {"jobs/s": 1.0, "durability": ""}

    rows = new_project.rows(scenario.BACKLOGS, ["loop", "tasks", "prefetch"], measure)

    assert list(dict.fromkeys(measured)) == ["real", "noop"]
    assert [row["name"] for row in rows[:2]] == ["real: a plain loop", "real: django-mqlite"]


def test_real_task_has_paired_ratios_and_flags_a_failure(monkeypatch):
    monkeypatch.setattr("benchmarks.peers.contenders.Contender.version", lambda _: "")
    monkeypatch.setattr(new_project, "ROUNDS", 3)
    rates = {"django-mqlite": [10, 20, 90], "huey": [20, 80, 30], "celery": [5]}

    def measure(contender):
        if not rates[contender.package]:
            raise SystemExit("a row is missing")
        return {"jobs/s": rates[contender.package].pop(0), "durability": ""}

    rows = new_project.part_rows("real", {"tasks": 1, "huey": 1, "celery": 1}, measure)

    assert [(row[new_project.RATE], row[new_project.RATIO]) for row in rows] == [
        ("20 (10–90)", "–"),
        ("30 (20–80)", "0.50 (0.25–3.00)"),
        ("failed", "–"),
    ]


@pytest.mark.exhaustive
@pytest.mark.parametrize("key", ["tasks", "loop"])
def test_real_task_drains_on_sqlite_with_equal_durability(this_environment, key):
    figures = measure_on_sqlite(new_project.contender(key, "real", 20))

    assert figures["jobs/s"] > 0
    assert figures["durability"].endswith("WAL, FULL")


@pytest.mark.exhaustive
def test_real_task_drains_on_postgresql(this_environment):
    with running_servers(redis=False) as servers:
        figures = servers.measure(new_project.contender("tasks", "real", 20))

    assert figures["jobs/s"] > 0


FAULTY_LOOP = """
import measure, with_django

class Faulty(with_django.Loop):
    def written_numbers(self):
        from peer_app.models import Order

        Order.objects.filter(number=3).update(number=4)
        return super().written_numbers()

measure.main("real", "__main__.Faulty", "20")
"""


@pytest.mark.exhaustive
def test_real_task_fails_with_a_missing_and_a_doubled_row(subprocesses):
    process = run_script([sys.executable, "-c", FAULTY_LOOP])

    assert process.returncode == 1
    assert "1 of 20 rows are missing, and 1 are duplicates" in process.stderr


@pytest.fixture
def page(tmp_path, monkeypatch):
    """Replace the page of figures with one that shows two rows and one column of `latency`."""
    page = tmp_path / "performance.md"
    page.write_text(page_with(b=1, a=2))
    monkeypatch.setattr("benchmarks.__main__.DOCS", page)
    return page


def page_with(**figures: int) -> str:
    rows = "".join(f"| {name} | {figure} |\n" for name, figure in figures.items())
    return f"Before\n<!-- latency -->\n\n| name | n |\n| --- | --- |\n{rows}\n<!-- end -->\nAfter\n"


MEASURED = [{"name": name, "spread": "1–99", "n": n} for name, n in [("a", 17), ("b", 8), ("c", 9)]]


def test_table_in_the_docs_keeps_its_rows_and_columns(page):
    fill_docs("latency", MEASURED)

    assert page.read_text() == page_with(b=8, a=17)


def test_scenario_without_a_table_leaves_the_docs_unchanged(page, capsys):
    fill_docs("idle", MEASURED)

    assert page.read_text() == page_with(b=1, a=2)
    assert "no table for idle" in capsys.readouterr().out


def test_row_that_was_not_measured_leaves_the_docs_unchanged(page):
    with pytest.raises(SystemExit, match="shows 'b'"):
        fill_docs("latency", MEASURED[:1])

    assert page.read_text() == page_with(b=1, a=2)


@pytest.mark.parametrize(("load", "is_written"), [(0.5, True), (0.51, False)])
def test_figures_of_a_busy_machine_stay_out_of_the_docs(page, monkeypatch, load, is_written):
    monkeypatch.setattr("benchmarks.__main__.QUIET_TIMEOUT", 0)
    monkeypatch.setattr("benchmarks.__main__.run_in_subprocess", lambda _: {"rows": MEASURED})
    monkeypatch.setattr("os.getloadavg", lambda: (load, 0, 0), raising=False)

    with nullcontext() if is_written else pytest.raises(SystemExit, match="The load is"):
        run_all(["latency"], docs=True, output=None, here=False)

    assert ("17" in page.read_text()) == is_written


def test_scenario_prints_only_its_table(subprocesses):
    process = subprocess.run(
        [sys.executable, "-m", "benchmarks", "run", "view", "--here"],
        cwd=ROOT,
        env={**os.environ, "MQLITE_BENCHMARK_ROUNDS": "1"},
        capture_output=True,
        text=True,
        check=False,
    )

    assert process.stderr == ""
    assert "enqueue" in process.stdout


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["revisions", "postgresql_revisions"])
def test_revisions_compare_worker_enqueue_and_loop(subprocesses, name):
    smallest = {"MQLITE_BENCHMARK_ROUNDS": "1", "MQLITE_BENCHMARK_BACKLOG": "50"}

    table = subprocess.check_output(
        [sys.executable, "-m", "benchmarks", "run", name],
        cwd=ROOT,
        env={**os.environ, **smallest, "MQLITE_BENCHMARK_BEFORE": FORMAT_3},
        text=True,
    )

    assert all(row in table for row in ("a worker", "enqueue a message", "claim and complete"))


@pytest.mark.exhaustive
def test_measured_mails_arrive_once_after_a_login(subprocesses, tmp_path):
    smallest = {"MQLITE_BENCHMARK_ROUNDS": "1", "MQLITE_BENCHMARK_BACKLOG": "5"}
    output = tmp_path / "result.json"

    subprocess.run(
        [sys.executable, "-m", "benchmarks", "run", "bulk_mail", f"--output={output}"],
        cwd=ROOT,
        env={**os.environ, **smallest},
        check=True,
    )

    direct, queued = json.loads(output.read_text())["bulk_mail"]["rows"]
    assert direct["logins"] == direct["connections at once"] == "1 (1–1)"
    assert float(direct["all sent, s"].split()[0]) >= 5 * 4 * 0.02  # four round trips for each
    assert queued["times as fast"] != "–"


@pytest.mark.exhaustive
def test_measured_workflows_return_the_expected_values(subprocesses, monkeypatch):
    monkeypatch.setattr("benchmarks.peers.servers.prepare", lambda _: "")
    command = [sys.executable, "-m", "flows", "with_mqlite", "postgresql", "8", "0"]

    with running_servers(redis=False) as servers:
        figures = servers.run("workflows", command)

    assert set(DECIMALS) - set(figures) == {"10,000 children, s", "10,000 children, MB"}


@pytest.mark.exhaustive
def test_measured_hand_overs_have_their_results(subprocesses, monkeypatch):
    monkeypatch.setattr("benchmarks.peers.servers.prepare", lambda _: "")
    monkeypatch.setattr(
        postgresql_hand_overs, "ENVIRONMENT", SimpleNamespace(python=sys.executable)
    )

    with running_servers(redis=False) as servers:
        figures = postgresql_hand_overs.measure(servers, "postgresql")

    assert set(figures) == set(postgresql_hand_overs.DECIMALS)


@pytest.mark.exhaustive
@pytest.mark.parametrize("part", ["real", "persistent", "tasks", "receiver"])
def test_measured_celery_worker_has_every_figure(subprocesses, monkeypatch, part):
    monkeypatch.setattr("benchmarks.peers.servers.prepare", lambda _: "")
    monkeypatch.setattr(postgresql_prefork, "ENVIRONMENT", SimpleNamespace(python=sys.executable))
    monkeypatch.setattr(postgresql_prefork, "ROUNDS", 1)
    monkeypatch.setenv("MQLITE_BENCHMARK_BACKLOG", "20")

    with running_servers(redis=False) as servers:
        [figures] = postgresql_prefork.measure(servers, part, ["postgresql"])["postgresql"]

    assert set(figures) == set(postgresql_prefork.PARTS[part])
    assert min(figures.values()) > 0
