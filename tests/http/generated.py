"""Requests that are generated from the OpenAPI document, right and wrong ones."""

import base64
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from hypothesis import strategies as st

OPEN = ("open-1", "open-2", "open-topic", "open-copy")
"""Names on which the access keys of the test have rights."""

SHUT = ("shut-queue", "shut-topic", "shut-copy")
"""Names on which no key has a right."""

ECHO = "tests.http.shop.tasks.echo"
"""A task that takes any arguments."""

ANY_TEXT = st.one_of(
    st.text(st.characters(exclude_categories=()), max_size=20),
    st.sampled_from(["", "\x00", "x" * 1_025, "x" * 70_000, "ü", "%s", "'; --"]),
)
TEXTS = {
    **dict.fromkeys(
        ("queue", "name", "topic", "target"), (*(*OPEN, "open-1") * 8, *SHUT, "nowhere")
    ),
    "state": ("active", "locked", "scheduled", "deferred", "dead_lettered", "completed"),
    "kind": ("queue", "subscription"),
    "ordering_mode": ("standard", "group_fifo", "strict_fifo"),
    "expr": (
        'subject == "a"',
        'properties["a"] startsWith "b" and body_size > 3',
        "len(body_text) > days(1)",
        "body_json.a.b == 1",
        "(" * 500,
    ),
    **dict.fromkeys(("group_id", "message_id", "unique_key", "subject"), ("a", "b")),
    "receive_attempt_id": ("", "again"),
    "task": (ECHO, ECHO, "tests.http.shop.tasks.add", "tests.http.shop.tasks.nothing"),
}
SMALL = st.sampled_from([0, 0, 0, 1, 2, 3, 60_000])
ANY_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | ANY_TEXT,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(ANY_TEXT, inner, max_size=3),
    max_leaves=6,
)
TIMES = st.sampled_from([0, 0, 0, 1, 4_000_000_000_000])
NUMBERS = ("seq_number", "seq_numbers", "from_seq")
ALWAYS = ("queue", "name", "topic", "messages", "seq_number", "lock_token", "task")
"""Fields without which most requests are refused."""

OFTEN = ("Send", "Receive", "CreateQueue", "Subscribe")
"""RPCs that make what the others need."""

EXTREMES: dict[str, tuple[Any, ...]] = {
    "string": ("", "a\x00", "\ud800", "%s", "".join(map(chr, range(0x4E00, 0x5E00)))),
    "integer": (-(2**63), 2**31, 2**63 - 1),
}
"""Values that a database may reject. The long text does not fit into an index, even compressed."""


Fields = dict[str, Any]


@dataclass(frozen=True, kw_only=True)
class Known:
    """What the answers have told: numbers of messages, and leases, each with its queue."""

    messages: list[Fields] = field(default_factory=list)
    leases: list[Fields] = field(default_factory=list)

    def learn(self, queue: Any, answer: Fields) -> None:
        """Add the messages of an answer, and forget old ones. The first lease is always kept."""
        for message in answer.get("messages") or ():
            lease = {
                "queue": queue,
                **{key: message.get(key) for key in ("seq_number", "lock_token")},
            }
            if lease["lock_token"]:
                self.leases.append(lease)
        for number in answer.get("seq_numbers") or ():
            self.messages.append({"queue": queue, "seq_number": number})
        del self.leases[1:-5], self.messages[:-20]


@dataclass(frozen=True, kw_only=True)
class Generated:
    """A request. `index` chooses what is known to the test, None makes something up."""

    method: str
    path: str
    body: bytes | Fields
    index: int | None

    def content(self, known: Known) -> bytes:
        if isinstance(self.body, bytes):
            return self.body
        return json.dumps(self._with_known(self.body, known, "")).encode()

    def _with_known(self, body: Fields, known: Known, queue: Any) -> Fields:
        """Put a lease or a number in the place of a made-up one, also in those of a batch."""
        choices = known.leases if "lock_token" in body else known.messages
        if self.index is not None and choices and "seq_number" in body:
            chosen = choices[-1 - self.index % len(choices)]
            body = body | {name: value for name, value in chosen.items() if name in body}
        if self.index is not None and known.leases and _is_batch(body):
            queue = known.leases[-1]["queue"]
            items = [
                self._with_known(item, Known(leases=[lease]), queue)
                for item, lease in zip(body["messages"], reversed(known.leases), strict=False)
            ]
            body = body | {"queue": queue, "messages": items}
        return body


def _is_batch(body: Fields) -> bool:
    items = body.get("messages")
    return isinstance(items, list) and any(
        "delivery_count" not in i and "lock_token" in i for i in items
    )


def requests(document: Fields) -> st.SearchStrategy[Generated]:
    """Return the strategy for requests to every RPC of the document, to some more often."""
    paths = [path for path, item in document["paths"].items() if "post" in item]
    often = [path for path in paths if path.endswith(OFTEN)]
    by_path = {path: _request(document, path) for path in paths}
    return st.sampled_from([*paths, *often * 4]).flatmap(by_path.__getitem__)


def _request(document: dict[str, Any], path: str) -> st.SearchStrategy[Generated]:
    operation = document["paths"][path]["post"]
    bodies = odd_bodies = st.just({})
    if "requestBody" in operation:
        schema = operation["requestBody"]["content"]["application/json"]["schema"]
        schemas = document["components"]["schemas"]
        bodies = _values(Shape(schemas=schemas, is_usual=True), schema, "")
        odd_bodies = _values(Shape(schemas=schemas, is_usual=False), schema, "")
    wrong = st.one_of(
        st.binary(max_size=30),
        ANY_JSON.map(lambda value: json.dumps(value).encode()),
        st.tuples(bodies, st.dictionaries(ANY_TEXT, ANY_JSON, min_size=1, max_size=2)).map(
            lambda parts: json.dumps(parts[0] | parts[1]).encode()
        ),
    )
    return st.builds(
        Generated,
        method=st.sampled_from(["POST"] * 90 + ["GET", "PUT", "DELETE"]),
        path=st.sampled_from([path] * 90 + [f"{path}/", path.lower(), f"{path}%2f", "/nothing"]),
        body=st.sampled_from(["usual"] * 12 + ["odd", "wrong"]).flatmap(
            {"usual": bodies, "odd": odd_bodies, "wrong": wrong}.__getitem__
        ),
        index=st.sampled_from([None, 0, 0, 0, 0, 1, 2, 7]),
    )


@dataclass(frozen=True, kw_only=True)
class Shape:
    """The schemas, and whether values are those that clients usually send."""

    schemas: dict[str, Any]
    is_usual: bool


def _values(shape: Shape, schema: Any, name: str) -> st.SearchStrategy[Any]:
    if "$ref" in schema:
        return _values(shape, shape.schemas[schema["$ref"].rpartition("/")[2]], name)
    if "anyOf" in schema:
        return st.one_of([_values(shape, choice, name) for choice in schema["anyOf"]])
    match schema.get("type"):
        case "object":
            return _objects(shape, schema)
        case "array":
            return st.lists(_values(shape, schema["items"], name), max_size=4)
        case "string":
            return _texts(shape, schema, name)
        case "integer":
            return _integers(shape, name)
        case "boolean":
            return st.booleans()
    return st.none() if schema else ANY_JSON


def _objects(shape: Shape, schema: Any) -> st.SearchStrategy[Any]:
    if "properties" not in schema:
        texts = st.sampled_from("abc") if shape.is_usual else ANY_TEXT
        return st.dictionaries(texts, texts, max_size=3)
    fields = {field: _values(shape, value, field) for field, value in schema["properties"].items()}
    likely = {field: fields.pop(field) for field in ALWAYS if field in fields}
    return st.fixed_dictionaries(likely, optional=fields)


def _texts(shape: Shape, schema: Any, name: str) -> st.SearchStrategy[str]:
    if "contentEncoding" in schema:
        return st.binary(max_size=50).map(lambda body: base64.b64encode(body).decode())
    usual = st.sampled_from(TEXTS.get(name, ("a", "b", "")))
    return usual if shape.is_usual else st.one_of(usual, usual, ANY_TEXT)


def _integers(shape: Shape, name: str) -> st.SearchStrategy[int]:
    if name == "wait_time_ms":
        return st.sampled_from([0, 0, 0, 5, -1, -(2**63)])
    any_integer = st.integers(-(2**63), 2**63 - 1)
    usual = TIMES if name == "scheduled_enqueue_time_ms" else SMALL
    usual = st.integers(0, 200) if name in NUMBERS else usual
    return usual if shape.is_usual else st.one_of(usual, any_integer)


def extreme_bodies(document: Fields, schema: Any, valid: Fields) -> Iterator[Any]:
    """Yield bodies with one extreme value each; their other fields are those of `valid`."""
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    for choice in schema.get("anyOf", ()):
        yield from extreme_bodies(document, choice, valid)
    if "items" in schema:
        yield from ([item] for item in extreme_bodies(document, schema["items"], valid))
    elif "properties" in schema:
        others = {name: valid[name] for name in schema["properties"] if name in valid}
        for name, inner in schema["properties"].items():
            if name != "wait_time_ms":
                yield from (others | {name: v} for v in extreme_bodies(document, inner, valid))
    elif schema.get("type") == "object":
        yield from ({text: text} for text in EXTREMES["string"])
    else:
        yield from EXTREMES.get(schema.get("type"), ())
