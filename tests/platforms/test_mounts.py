"""The list of mounts on Linux, which the package reads without psutil."""

import os
import sys

import psutil
import pytest

from django_mqlite.utils.platforms import system

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has /proc")


def test_mounts_are_those_of_psutil():
    mounts = psutil.disk_partitions(all=True)

    assert system.kernel.mounts() == {mount.mountpoint: mount.fstype for mount in mounts}


def test_mount_points_may_contain_any_character(tmp_path, monkeypatch):
    lines = [b"a / ext4", b"b / nfs4", rb"c /my\040db\134040 cifs", b" /\xff\r tmpfs"]
    (tmp_path / "mounts").write_bytes(b"".join(line + b" rw 0 0\n" for line in lines))
    monkeypatch.setattr(system.kernel, "MOUNTS", tmp_path / "mounts")

    mounts = system.kernel.mounts()

    assert mounts == {"/": "nfs4", r"/my db\040": "cifs", os.fsdecode(b"/\xff\r"): "tmpfs"}
