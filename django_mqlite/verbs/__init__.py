"""The verbs: transaction, time, signals."""

from ..utils.deprecation import former_module

keys = former_module("django_mqlite.verbs.keys")
