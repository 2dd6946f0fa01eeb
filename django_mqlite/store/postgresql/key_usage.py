"""Read what the keys of a queue hold and what waits for them."""

from ..base.postgresql import PostgreSQL
from ..base.statement import Statement
from ..common import key_usage as common

BUSIEST = common.BUSIEST.format(blocked="blocked")


class KeyUsage(PostgreSQL, common.KeyUsage):
    BUSIEST = Statement(BUSIEST)
