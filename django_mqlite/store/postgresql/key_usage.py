"""Read what the keys of a queue hold and what waits for them."""

from ..common import key_usage as common
from ..statement import Statement
from .base import PostgreSQL

BUSIEST = common.BUSIEST.format(blocked="blocked")


class KeyUsage(PostgreSQL, common.KeyUsage):
    BUSIEST = Statement(BUSIEST)
