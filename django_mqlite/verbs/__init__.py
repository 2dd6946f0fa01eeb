"""The former paths of `access_keys.NewKey`, which programs of earlier releases import."""

from ..utils.deprecation import former_module

keys = former_module("django_mqlite.verbs.keys")
