"""The public import paths of NewKey."""

from ..utils.deprecation import former_module

keys = former_module("django_mqlite.verbs.keys")
