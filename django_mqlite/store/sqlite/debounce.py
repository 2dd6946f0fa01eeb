"""Debounced messages, which are replaced by each repeat until they are due."""

from ..base.sqlite import MESSAGE_COLUMNS, SQLite
from ..base.statement import Statement
from ..common import debounce as common

DIALECT = {"properties": "%(properties)s", "least": "min", "columns": MESSAGE_COLUMNS}
REPLACE = common.REPLACE.format(**DIALECT)
REPLACE_BLOCKED = common.REPLACE_BLOCKED.format(**DIALECT)


class Debounce(SQLite, common.Debounce):
    REPLACE = Statement(REPLACE)
    REPLACE_BLOCKED = Statement(REPLACE_BLOCKED)
