"""The path of NewKey in versions 0.3 and 0.4."""

from ..access_keys import NewKey

__all__ = ["NewKey"]
