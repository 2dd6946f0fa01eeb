"""The access keys of the HTTP broker."""

from .keys import NewKey

__all__ = ["NewKey"]
