"""Debounced messages, which are replaced by each repeat until they are due."""

from ..common import debounce as common
from ..statement import Statement
from .base import MESSAGE_COLUMNS, PostgreSQL


class Debounce(PostgreSQL, common.Debounce):
    REPLACE = Statement(
        common.REPLACE.format(
            properties="%(properties)s::json", least="least", columns=MESSAGE_COLUMNS
        )
    )
