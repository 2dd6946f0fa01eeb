"""The condition that restricts `Schedule.objects` to a tenant of django-tenants."""

import json
from typing import Any

from django.db.models import Value

from ..queue.selection.documents import Condition, Contains, If, InDocument
from ..tenants import conditions
from ..tenants.schemas import SCHEMA
from .runtime import CONTEXT


class AsBytes(Condition):
    sqlite, postgresql = "$0", "convert_to($0, 'UTF8')"


class HasSchema(Condition):
    sqlite = f"json_extract(document, '$.options.{CONTEXT}[0].{SCHEMA}') IS $0"
    postgresql = f"document #>> '{{options,{CONTEXT},0,{SCHEMA}}}' = $0"


class OfTenant(conditions.OfTenant):
    column = "value"

    def condition(self, schema: str) -> Any:
        may_match = Contains(self.lhs, Value(json.dumps({SCHEMA: schema})[1:-1].encode()))
        return If(may_match, InDocument(AsBytes(self.lhs), HasSchema(Value(schema))), Value(False))
