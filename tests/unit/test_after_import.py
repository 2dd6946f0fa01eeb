"""The hook with which other apps are adapted."""

import sys
from importlib import import_module

from django_mqlite.other_apps import after_import


def test_callback_waits_for_the_import(tmp_path, monkeypatch):
    (tmp_path / "late_module.py").write_text("VALUE = 7")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "meta_path", list(sys.meta_path))
    values, finders = [], list(sys.meta_path)

    after_import("late_module", lambda module: values.append(module.VALUE))
    assert "late_module" not in sys.modules
    import_module("late_module")
    del sys.modules["late_module"]

    assert values == [7]
    assert sys.meta_path == finders


def test_callback_receives_an_imported_module_at_once():
    modules = []

    after_import("sys", modules.append)

    assert modules == [sys]
