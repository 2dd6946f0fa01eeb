"""Imports go downwards, and the store gets time, random values and connections from above."""

import ast
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from fnmatch import fnmatch
from graphlib import TopologicalSorter
from importlib.util import find_spec

import grimp
import pytest

from django_mqlite.queue.delivery.state import Delivery
from tests.support.source import PACKAGE, ROOT, store_files, tree_of

FORBIDDEN_IN_STORE = {"datetime", "django", "os", "random", "secrets", "time", "uuid"}


def layers_contract():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    return project["tool"]["importlinter"]["contracts"][0]


def imported_packages(tree: ast.Module) -> Iterator[str]:
    for node in ast.walk(tree):
        match node:
            case ast.Import(names=names):
                yield from (alias.name.partition(".")[0] for alias in names)
            case ast.ImportFrom(module=str(module), level=0):
                yield module.partition(".")[0]


@pytest.mark.rule("8.4")
def test_store_module_has_no_django_clock_or_random():
    imports = [
        (path.relative_to(PACKAGE), package)
        for path in store_files()
        for package in imported_packages(tree_of(path))
    ]

    assert "json" in {package for _, package in imports}
    assert [
        f"{path}: {package}" for path, package in imports if package in FORBIDDEN_IN_STORE
    ] == []


def test_forbidden_packages_exist():
    assert [name for name in sorted(FORBIDDEN_IN_STORE) if find_spec(name) is None] == []


@pytest.fixture(scope="module")
def imports():
    """The imports of each module, also for annotations, unless these name a model."""
    every, executed = (
        grimp.build_graph(PACKAGE.name, exclude_type_checking_imports=excluded, cache_dir=None)
        for excluded in (False, True)
    )
    return {
        module: executed.find_modules_directly_imported_by(module)
        | {
            name
            for name in every.find_modules_directly_imported_by(module)
            if not name.endswith(".models")
        }
        for module in every.modules
    }


def test_imports_have_no_cycle(imports):
    order = list(TopologicalSorter(imports).static_order())  # CycleError names the modules

    assert order.index("django_mqlite.store") < order.index("django_mqlite.admin")


def test_annotations_do_not_point_upwards(imports):
    contract = layers_contract()
    layers, exceptions = contract["layers"], contract["ignored_imports"]
    depths = {name: depth for depth, line in enumerate(layers) for name in re.findall(r"\w+", line)}
    depth_of = {module: depths[module.split(".")[1]] for module in imports if "." in module}

    upwards = [
        (module, name)
        for module, depth in depth_of.items()
        for name in imports[module]
        if depth_of.get(name, depth) < depth
        if not any(fnmatch(f"{module} -> {name}", exception) for exception in exceptions)
    ]

    assert upwards == []


@pytest.mark.parametrize("name", ["running", "surroundings"])
def test_docstring_of_a_worker_package_lists_its_files(name):
    folder = PACKAGE / "worker" / name

    listed = re.findall(r"`(\w+\.py)`", ast.get_docstring(tree_of(folder / "__init__.py")))

    assert sorted(listed) == sorted(path.name for path in folder.glob("[!_]*.py"))


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("module", "imported", "contract"),
    [
        (
            "queue/delivery/claim.py",
            "django_mqlite.worker.running.pool",
            "Imports only go downwards",
        ),
        (
            "task_backend/backend.py",
            "django_mqlite.topics.routing",
            "The core reaches features only through the managers and hooks",
        ),
        ("admin/access_keys.py", "django_mqlite.topics.store", "The edges never import a store"),
        ("admin/access_keys.py", "django_mqlite.store", "The edges never import a store"),
        (
            "worker/surroundings/cleanup.py",
            "django_mqlite.worker.running.result",
            "Imports between the folders of the worker go one way",
        ),
        ("timing.py", "django", "The stores, their foundation and the client do not import Django"),
    ],
    ids=["layers", "features", "store of a feature", "edges", "worker", "without Django"],
)
def test_forbidden_import_breaks_its_contract(subprocesses, tmp_path, module, imported, contract):
    """`make lint` checks the contracts on the package; this test proves that they can fail."""
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    copy = shutil.copytree(PACKAGE, tmp_path / PACKAGE.name)
    with (copy / module).open("a", encoding="utf-8") as file:
        file.write(f"import {imported}\n")
    linter = "from importlinter.cli import lint_imports_command; lint_imports_command()"
    command = [sys.executable, "-c", linter, "--no-cache"]

    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert process.returncode == 1, process.stdout + process.stderr
    assert f"{contract} BROKEN" in " ".join(process.stdout.split())


def test_delivery_and_its_parts_change_only_through_their_methods():
    parts = set(vars(Delivery())) | {"delivery", "_delivery"}
    assigned = [
        f"{path.relative_to(PACKAGE)}: {ast.unparse(node)}"
        for path in PACKAGE.rglob("*.py")
        if path != PACKAGE / "queue/delivery/state.py"
        and "delivery" in path.read_text(encoding="utf-8")
        for node in ast.walk(tree_of(path))
        if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)
        if ast.unparse(node.value).rpartition(".")[2] in parts
    ]

    assert {"claim", "timer"} < parts
    assert assigned == []
