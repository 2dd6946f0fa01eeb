"""Read what the keys of a queue hold and what waits for them."""

from ..base.sqlite import SQLite
from ..base.statement import Statement
from ..common import key_usage as common

BUSIEST = common.BUSIEST.format(blocked="blocked = 1")


class KeyUsage(SQLite, common.KeyUsage):
    BUSIEST = Statement(BUSIEST)
