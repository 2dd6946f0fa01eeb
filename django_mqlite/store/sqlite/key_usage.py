"""Read what the keys of a queue hold and what waits for them."""

from ..common import key_usage as common
from ..statement import Statement
from .base import SQLite

BUSIEST = common.BUSIEST.format(blocked="blocked = 1")


class KeyUsage(SQLite, common.KeyUsage):
    BUSIEST = Statement(BUSIEST)
