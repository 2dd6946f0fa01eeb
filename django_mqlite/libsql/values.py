"""Convert values and errors between the module sqlite3 and the server's JSON."""

import base64
import math
import re
import sqlite3
from collections.abc import Callable, Mapping, Sequence
from typing import Any

type Json = dict[str, Any]
type Parameters = Sequence[object] | Mapping[str, object]

QUOTED = r"""'[^']*'|"[^"]*"|`[^`]*`|\[[^\]]*\]|--[^\n]*|/\*.*?\*/"""
PLACEHOLDER = re.compile(rf"{QUOTED}|(\?|:\w+)", re.DOTALL)
ERROR_PREFIX = re.compile(r"^(SQLite error|SQL input error): ")


def encode_statement(sql: str, parameters: Parameters = ()) -> Json:
    """Return a statement with its values. The server refuses names that it does not use."""
    is_named = isinstance(parameters, Mapping)
    given = dict(parameters) if isinstance(parameters, Mapping) else dict(enumerate(parameters))
    used: dict[object, Json] = {}

    def bind(match: re.Match[str]) -> str:
        if not (placeholder := match[1]):
            return match[0]
        key: Any = placeholder[1:] if is_named else len(used)
        if key not in given:
            raise sqlite3.ProgrammingError("a placeholder of the statement has no value")
        value = given[key]
        if isinstance(value, float) and value and math.isfinite(value):
            placeholder, value = _exact(placeholder, value)
        used[key] = encode(value)
        return placeholder

    sql = PLACEHOLDER.sub(bind, sql)
    if is_named:
        return {"sql": sql, "named_args": [{"name": f":{n}", "value": v} for n, v in used.items()]}
    if len(used) < len(given):
        raise sqlite3.ProgrammingError("the statement has fewer placeholders than values")
    return {"sql": sql, "args": list(used.values())}


def _exact(placeholder: str, number: float) -> tuple[str, int]:
    """Express a float as an integer and powers of two: sqld's JSON parser changes last digits."""
    fraction, exponent = math.frexp(number)
    whole, rest = divmod(abs(exponent - 53), 62)
    powers = [str(2**bits) for bits in (rest, *[62] * whole)]
    operator = " * " if exponent > 53 else " / "
    return f"({operator.join([f'{placeholder} * 1.0', *powers])})", int(fraction * 2**53)


def encode(value: object) -> Json:
    """Encode a value as sqlite3 would bind it, with the adapters that Django has registered."""
    value = sqlite3.adapt(value, sqlite3.PrepareProtocol, value)
    if value is None or (isinstance(value, float) and math.isnan(value)):
        return {"type": "null"}
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise OverflowError("Python int too large to convert to SQLite INTEGER")
        return {"type": "integer", "value": str(int(value))}
    if isinstance(value, float):
        return {"type": "float", "value": _finite(value)}
    if isinstance(value, str):
        return {"type": "text", "value": value}
    if isinstance(value, bytes | bytearray | memoryview):
        return {"type": "blob", "base64": base64.b64encode(value).decode()}
    raise sqlite3.ProgrammingError(f"type {type(value).__name__!r} is not supported")


def _finite(number: float | None) -> float:
    if number is None or math.isinf(number):
        raise sqlite3.DataError("libSQL's protocol cannot carry an infinite number")
    return float(number)


def decode_rows(result: Json) -> list[tuple[Any, ...]]:
    """Return the rows of a result, converted by the declared types of their columns."""
    types = (re.split(r"[ (]", column.get("decltype") or "")[0] for column in result["cols"])
    converters = [sqlite3.converters.get(name.upper()) for name in types]
    return [tuple(map(_converted, row, converters, strict=True)) for row in result["rows"]]


def _converted(cell: Json, convert: Callable[[bytes], object] | None) -> object:
    value = decode(cell)
    if value is None or convert is None:
        return value
    return convert(value if isinstance(value, bytes) else str(value).encode())


def decode(cell: Json) -> Any:
    match cell["type"]:
        case "integer":
            return int(cell["value"])
        case "float":
            return _finite(cell["value"])
        case "blob":
            return base64.b64decode(cell["base64"] + "==")  # the server omits the padding
    return cell.get("value")


def decode_error(error: Json) -> sqlite3.Error:
    """Return the exception for the server's refusal of a statement."""
    text = ERROR_PREFIX.sub("", error["message"])
    if (error.get("code") or "").startswith("SQLITE_CONSTRAINT"):
        return sqlite3.IntegrityError(text)
    if "string or blob too big" in text:
        return sqlite3.DataError("a value or a row exceeds the libSQL server's limit, usually 5 MB")
    if function := re.search(r"(?:no such|unknown) function: (\w+)", text):
        return sqlite3.NotSupportedError(lacks_function(function[1]))
    if "unsupported statement" in text:
        return sqlite3.NotSupportedError(text)
    return sqlite3.OperationalError(text)


def lacks_function(name: str) -> str:
    return (
        f"The function {name}() is not available on libSQL, because the server cannot call the "
        "functions that Django adds to SQLite. Compute the value in Python; for dates, filter by "
        "a range."
    )
