"""Debounced messages, which are replaced by each repeat until they are due."""

from ..common import debounce as common
from ..statement import Statement
from .base import MESSAGE_COLUMNS, SQLite

REPLACE = common.REPLACE.format(properties="%(properties)s", least="min", columns=MESSAGE_COLUMNS)


class Debounce(SQLite, common.Debounce):
    REPLACE = Statement(REPLACE)
