"""The default number of processes follows the CPU limit of a container."""

import os
import sys

import psutil
import pytest

from django_mqlite.management.worker_command import _with_defaults_of_pool

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has cgroups")


def version_1(quota, directory="."):
    return {f"{directory}/cpu.cfs_quota_us": quota, f"{directory}/cpu.cfs_period_us": 100}


@pytest.mark.parametrize(
    ("cgroups", "root", "files", "expected"),
    [
        ("0::/", "/", {"cpu.max": "200 100"}, 2),
        ("0::/", "/", {"cpu.max": "250 100"}, 3),
        ("0::/", "/", {"cpu.max": "10 100"}, 1),
        ("0::/", "/", {"cpu.max": "700 100"}, 6),
        ("0::/", "/", {"cpu.max": "max 100"}, 6),
        ("0::/", "/", {"cpu.max": ""}, 6),
        ("0::/a/b/c", "/", {"a/cpu.max": "300 100", "a/b/cpu.max": "max 100"}, 3),
        ("0::/a/b:c", "/", {"a/cpu.max": "300 100", "a/b:c/cpu.max": "200 100"}, 2),
        ("0::/a", "/other", {"cpu.max": "200 100"}, 6),
        ("2:cpu,cpuacct:/docker/a\n1:cpuset:/\n0::/", "/docker/a", version_1(150), 2),
        ("1:cpu:/a/b", "/", version_1(-1, "a/b") | version_1(400, "a"), 4),
        ("1:cpu:/", "/", version_1(-1), 6),
    ],
)
def test_processes_follow_the_lowest_limit(tmp_path, monkeypatch, cgroups, root, files, expected):
    kind = "cgroup2" if cgroups.startswith("0") else "cgroup"
    mounts = f"1 0 0:1 / / rw - tmpfs  rw\n2 1 0:2 {root} {tmp_path} rw shared:9 - {kind} none rw"
    for name, text in {"self/cgroup": cgroups, "self/mountinfo": mounts, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    monkeypatch.setattr(psutil, "PROCFS_PATH", str(tmp_path))
    monkeypatch.setattr(os, "cpu_count", lambda: 64)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: set(range(6)))

    options = _with_defaults_of_pool({"pool": "processes", "processes": None})

    assert options["processes"] == expected


@pytest.mark.parametrize(
    ("variable", "options", "is_chosen"),
    [
        ("3", {}, True),
        ("", {"cpu_count": "3"}, True),
        ("default", {"cpu_count": "3"}, True),
        ("3", {"cpu_count": "default"}, False),
        ("default", {}, False),
        ("", {}, False),
    ],
)
def test_processes_follow_the_count_that_python_was_given(
    monkeypatch, variable, options, is_chosen
):
    monkeypatch.setenv("PYTHON_CPU_COUNT", variable)
    monkeypatch.setattr(sys, "_xoptions", options)
    monkeypatch.setattr(os, "cpu_count", lambda: 3)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: {0})

    defaults = _with_defaults_of_pool({"pool": "processes", "processes": None})

    assert defaults["processes"] == (3 if is_chosen else 1)
