"""The public path of NewKey. The code is in `access_keys/keys.py`."""

from ..access_keys.keys import NewKey

__all__ = ["NewKey"]
