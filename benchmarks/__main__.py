"""`python -m benchmarks list` and `python -m benchmarks run NAME… [--compare]`; `run all`.

Ratios are calculated within a round.
To profile a scenario, run `python -m cProfile -m benchmarks run threads --here`.
"""

import argparse
import ast
import importlib
import json
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from prettytable import PrettyTable

import benchmarks
from example_project.postgresql import running_server

MAX_LOAD = 0.5
QUIET_TIMEOUT = 180
"""Seconds that `--docs` waits for the load to fall."""

DOCS = Path(benchmarks.__file__).parent.parent / "docs" / "reference/performance.md"
DOCS_HELP = (
    f"wait for a load of at most {MAX_LOAD}, then update the marked tables of {DOCS.name}; "
    "update its other figures, the versions and the commit by hand"
)


def scenarios() -> dict[str, Path]:
    """Return the file of each scenario by its name, without importing it."""
    paths = sorted(Path(benchmarks.__file__).parent.glob("*/*.py"))
    return {path.stem: path for path in paths if "\ndef run()" in path.read_text(encoding="utf-8")}


BY_NAME_ONLY = {
    *("bulk_mail", "instructions", "libsql", "old_site", "peers", "revisions", "view"),
    "web_writes",
    *(name for name in scenarios() if name.startswith("postgresql")),
}
"""Scenarios that need the network, PostgreSQL, sqld, Git, OpenSSL, Valgrind or 4 GB of disk."""

OWN_SETTINGS = {"old_site": "large_tables.settings", "lists": "workers.list_app.settings"}
"""The settings of the scenarios that need further apps, on either database."""


def question(path: Path) -> str:
    """Return the first line of a scenario's docstring."""
    return (ast.get_docstring(ast.parse(path.read_text(encoding="utf-8"))) or "").splitlines()[0]


def prepare(directory: str, settings: str = "settings") -> None:
    """Create a new database with the tables."""
    os.environ["MQLITE_BENCHMARK_DIRECTORY"] = directory
    os.environ["DJANGO_SETTINGS_MODULE"] = f"benchmarks.{settings}"
    import django
    from django.core.management import call_command

    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0, skip_checks=True)


def show(name: str, rows: list[dict[str, object]]) -> None:
    table = PrettyTable(list(rows[0]), title=name)
    for heading in rows[0]:
        table.align[heading] = "l" if heading == "name" else "r"
    table.add_rows([list(row.values()) for row in rows])
    print(table)


def markdown(rows: list[dict[str, object]]) -> str:
    """Return the rows as a Markdown table."""
    headings = list(rows[0])
    lines = [
        headings,
        ["---"] * len(headings),
        *([str(cell) for cell in row.values()] for row in rows),
    ]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def excerpt(rows: list[dict[str, object]], table: str) -> list[dict[str, object]]:
    """Return the rows and columns that a Markdown table shows, in the order of the table."""
    headings, _, *shown = (line.strip("| ").split(" | ") for line in table.strip().splitlines())
    by_name = {row["name"]: row for row in rows}
    try:
        return [{heading: by_name[name][heading] for heading in headings} for name, *_ in shown]
    except KeyError as error:
        raise SystemExit(f"{DOCS} shows {error}, which the scenario did not report.") from None


def fill_docs(name: str, rows: list[dict[str, object]]) -> None:
    """Update the figures in the scenario's table in performance.md, if it has one."""
    text = DOCS.read_text(encoding="utf-8")
    before, begin, remainder = text.partition(f"<!-- {name} -->\n")
    if not begin:
        print(f"{DOCS.name} has no table for {name}: update any figures that it quotes by hand.")
        return
    table, end, after = remainder.partition("<!-- end -->\n")
    updated = markdown(excerpt(rows, table))
    DOCS.write_text(f"{before}{begin}\n{updated}\n{end}{after}", encoding="utf-8")


def run(name: str) -> dict[str, object]:
    """Run a scenario in this process on a new database; return its rows and the environment."""
    with TemporaryDirectory(prefix="mqlite-benchmark-") as directory, ExitStack() as stack:
        if name.startswith("postgresql"):
            server = stack.enter_context(running_server())
            os.environ["MQLITE_BENCHMARK_POSTGRESQL"] = str(server.directory)
        folder = scenarios()[name].parent.name
        prepare(directory, OWN_SETTINGS.get(name.removeprefix("postgresql_"), "settings"))
        from benchmarks.measure import environment

        facts = environment()
        scenario = importlib.import_module(f"benchmarks.{folder}.{name}")
        return {"environment": facts, "rows": scenario.run()}


def run_in_subprocess(name: str) -> dict[str, object]:
    """Run a scenario in a new process, so that no other scenario influences it."""
    with TemporaryDirectory(prefix="mqlite-benchmark-") as directory:
        output = Path(directory) / "result.json"
        command = [sys.executable, "-m", "benchmarks", "run", name, "--here", f"--output={output}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        return json.loads(output.read_text(encoding="utf-8"))[name]


def wait_for_quiet() -> None:
    """Wait until the load of earlier scenarios has subsided; exit if the machine stays busy."""
    deadline = time.monotonic() + QUIET_TIMEOUT
    while (load := os.getloadavg()[0]) > MAX_LOAD:
        if time.monotonic() >= deadline:
            raise SystemExit(
                f"The load is {load:.2f}: figures for the documentation need {MAX_LOAD} or less. "
                "Stop other programs, or run without --docs."
            )
        time.sleep(1)


def run_all(names: list[str], *, docs: bool, output: Path | None, here: bool) -> None:
    results = {}
    for name in names:
        if docs:
            wait_for_quiet()
        results[name] = run(name) if here else run_in_subprocess(name)
        show(name, results[name]["rows"])
        if docs:
            fill_docs(name, results[name]["rows"])
        if output:  # after each scenario, so that a failure loses no other result
            output.write_text(json.dumps(results, indent=2) + "\n", encoding="utf-8")


def expand_names(names: list[str], *, compare: bool) -> list[str]:
    """Return each name once, in order; "all" excludes BY_NAME_ONLY."""
    if "all" in names:
        names = [*(name for name in scenarios() if name not in BY_NAME_ONLY), *names]
    expanded = [*names, "peers"] if compare else names
    return [name for name in dict.fromkeys(expanded) if name != "all"]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("list", help="list the scenarios")
    run_parser = commands.add_parser("run", help="run scenarios and print their tables")
    known = [*scenarios(), "all"]
    run_parser.add_argument(
        "names", nargs="+", choices=known, metavar="NAME", help="a scenario, or all"
    )
    run_parser.add_argument("--compare", action="store_true", help="also measure the peers")
    run_parser.add_argument("--docs", action="store_true", help=DOCS_HELP)
    run_parser.add_argument(
        "--here", action="store_true", help="run in this process, for a profiler"
    )
    run_parser.add_argument(
        "--output", type=Path, help="write the results, versions, pragmas and hardware as JSON"
    )
    arguments = parser.parse_args()
    if arguments.command == "list":
        for name, path in scenarios().items():
            print(f"{name:25} {question(path)}")
    else:
        names = expand_names(arguments.names, compare=arguments.compare)
        if arguments.here and len(names) > 1:
            parser.error("--here runs one scenario: Django opens one database in a process")
        run_all(names, docs=arguments.docs, output=arguments.output, here=arguments.here)


if __name__ == "__main__":
    main()
