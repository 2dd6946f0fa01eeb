"""Select calls by their arguments: by name, by position, or as the defaults of their task."""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from inspect import Parameter
from typing import Any, NamedTuple

from django.apps import apps
from django.db.models import Case, Model, Q, QuerySet, Value, When

from ...extensions.tasks import get_known_tasks, task_kinds
from ...handlers.discovery import import_task_module
from ...message import CELERY, TASK, encode_json
from ...message.former_names import all_paths
from ...message.task_properties import CELERY_OWN
from ...message.typed_json import TYPES
from ...utils.foreign_code import safe_repr
from ...utils.signatures import POSITIONAL, VARIADIC
from ..support.task_names import IS_TASK, check_names, parameters_of, selected_task
from .documents import Condition, If, InDocument, any_of, as_jsonb, body_contains, readable

type Place = tuple[str] | tuple[str, int | str]
"""A part of a call, such as ("args", 0) or ("kwargs", "customer_id")."""

type Tasks = Iterable[tuple[str, str]]
"""The path and the content type of each task."""

# A call with typed arguments is the `value` of its document.
SQLITE_PATH = """iif(json_type(document, '$."' || $0 || '"') IS NULL, '$', '$.value') || $1"""
POSTGRESQL_PART = """CASE WHEN document -> $0::text IS NULL THEN document
                          ELSE document -> 'value' END #> $2::text[]"""


class Has(Condition):
    """The call has a value at this place."""

    sqlite = f"json_type(document, {SQLITE_PATH}) IS NOT NULL"
    postgresql = f"{POSTGRESQL_PART} IS NOT NULL"

    def __init__(self, place: Place, *values: Any) -> None:
        path = "".join(f"[{step}]" if isinstance(step, int) else f'."{step}"' for step in place)
        steps = [str(step).encode().decode("latin-1") for step in place]
        super().__init__(*map(Value, (TYPES, path, steps, *values)))


def _nodes(pair: str) -> str:
    return f"SELECT fullkey, replace(type, 'real', 'integer'), atom FROM json_tree({pair})"


# Given two paths, json_extract() returns JSON, in which true is not 1.
STORED = _nodes(f"json_extract(document, {SQLITE_PATH}, {SQLITE_PATH})")
EXPECTED = _nodes(readable("printf('[%%s,%%s]', CAST($3 AS TEXT), CAST($3 AS TEXT))"))


class Equals(Has):
    """Equals(place, bytes): the value is this JSON. The order of an object's keys is ignored."""

    sqlite = f"""NOT EXISTS ({STORED} EXCEPT {EXPECTED})
             AND NOT EXISTS ({EXPECTED} EXCEPT {STORED})"""
    postgresql = f"{POSTGRESQL_PART} = {as_jsonb('$3::bytea')}"


class Layout(NamedTuple):
    """The place of an argument that is not passed by name, for one list of parameters.

    Of a decorated task's lists, the first counts that a call fits: it has all that is `required`,
    each at one of its places, and nothing at the places in `excess`.
    """

    position: int | None
    default_matches: bool
    required: tuple[tuple[Place, ...], ...] = ()
    excess: tuple[Place, ...] = ()


def with_arguments(messages: QuerySet[Any], values: Mapping[str, Any]) -> Q:
    """Return the condition for MessageQuerySet.with_arguments()."""
    if not values:
        raise TypeError("with_arguments() needs an argument, such as customer_id=42.")
    if path := selected_task(messages):
        import_task_module(path)
    return _all_of({name: [value] for name, value in values.items()}, path)


def with_argument_texts(texts: Mapping[str, str], path: str | None = None) -> Q:
    """Return the condition for arguments that a person has typed, as in `--argument NAME=VALUE`.

    A text matches that string and, if it is JSON, also that value. `path` is the task that the
    caller selects. Raises TypeError for a name that it lacks, and ValueError for an invalid one.
    """
    values: dict[str, list[Any]] = {name: [text] for name, text in texts.items()}
    for name, text in texts.items():
        with suppress(RecursionError, ValueError):
            encode_json(value := json.loads(text), name)  # refuses NaN
            values[name].append(value)
    return _all_of(values, path)


def _all_of(values: Mapping[str, Sequence[Any]], path: str | None) -> Q:
    """Return the condition that each of these arguments has one of its values."""
    if path is None:
        tasks = [(task.path, task.content_type) for task in get_known_tasks().values()]
    else:
        tasks = [(path, TASK), (path, CELERY)]
        check_names(CELERY if parameters_of(path, TASK, 0) == [[]] else TASK, path, values)
    return Q(*(_one_of(name, wanted, tasks) for name, wanted in values.items()))


def _one_of(name: str, values: Sequence[Any], tasks: Tasks) -> Q:
    if not name.isprintable() or re.search(r'["\\]', name):
        raise ValueError(f"{safe_repr(name)} is not a valid name of an argument.")
    forms = {form for value in values for form in _stored_forms(value, name)}
    escaped = {json.dumps(json.loads(form)) for form in forms}  # as another program may write it
    spellings = sorted(text.encode(errors="backslashreplace") for text in forms | escaped)

    def at(place: Place) -> When:
        equals = any_of(Equals(place, text) for text in spellings)
        return When(Has(place), then=equals & _is_same_model(place, values[0]))

    cases, with_default = [at(("kwargs", name))], Q(pk__in=[])
    for (content_type, layouts), paths in _layouts(name, forms, tasks).items():
        is_task = Q(content_type=content_type, subject__in=paths)
        for position, default_matches, required, excess in layouts:
            fits = [any_of(map(Has, places)) for places in required]
            fits += [~Q(Has(place)) for place in excess]
            given = [] if position is None else [at(("args", position))]
            cases.append(When(Q(is_task, *fits), then=Case(*given, default=default_matches)))
            with_default |= is_task if default_matches else Q()
    # Parsing takes far longer than a search for a part of the value that no escape changes.
    words = {max(re.findall("[0-9A-Za-z]+", form), key=len, default="") for form in forms}
    may_match = with_default | any_of(map(body_contains, sorted(words)))
    is_call = Q(Has(("args",))) & ~Q(Equals(("args",), b"null"))  # a pickled call has null
    matches = InDocument("body", If(is_call, Case(*cases, default=False), False))
    return IS_TASK & ~Q(reply_to__in=CELERY_OWN) & Q(If(may_match, matches, False))


def _stored_forms(value: object, name: str) -> set[str]:
    """Return the JSON texts as which tasks may store the value. Raises TypeError or ValueError."""
    forms, errors = set(), []
    for encode in (encode for kind in task_kinds() for encode in kind.argument_encoders()):
        try:
            forms.add(encode(value, name))
        except (TypeError, ValueError) as error:
            errors.append(error)
    if errors and not forms:
        raise min(errors, key=lambda error: name not in str(error))  # Celery names none
    return set(map(_normalized, forms or [encode_json(value, name)]))


def _normalized(text: str) -> str:
    """Return the same text for all JSON texts whose values are equal, such as 1 and 1.0."""
    value = json.loads(text, parse_float=lambda n: int(n[:-2]) if n.endswith(".0") else float(n))
    return json.dumps(value, ensure_ascii=False, sort_keys=True)


def _is_same_model(place: Place, value: object) -> Q:
    """Rule out an instance of another model that has the same primary key."""
    if not isinstance(value, Model):
        return Q()
    note, table = f'[{encode_json(place, "place")},"model",["', value._meta.concrete_model
    labels = [m._meta.label for m in apps.get_models() if m._meta.concrete_model is table]
    return ~body_contains(note) | any_of(body_contains(f'{note}{label}"') for label in labels)


def _layouts(
    name: str, forms: set[str], tasks: Tasks
) -> dict[tuple[str, tuple[Layout, ...]], list[str]]:
    """Return the subjects of the tasks with this parameter, by content type and layouts."""
    subjects: dict[tuple[str, tuple[Layout, ...]], list[str]] = defaultdict(list)
    for path, content_type in tasks:
        by_names = {tuple(p.name for p in ps): ps for ps in parameters_of(path, content_type, 0)}
        lists = list(by_names.values())
        if any(name in names for names in by_names):
            layouts = [_layout(name, forms, ps, is_only=len(lists) == 1) for ps in lists]
            subjects[content_type, tuple(layouts)] += all_paths(path)
    return subjects


def _layout(name: str, forms: set[str], parameters: list[Parameter], *, is_only: bool) -> Layout:
    positions = {p.name: index for index, p in enumerate(parameters) if p.kind in POSITIONAL}
    defaults = {p.name: p.default for p in parameters if p.kind not in VARIADIC}
    layout = Layout(positions.get(name), default_matches=False)
    if (default := defaults.get(name, Parameter.empty)) is not Parameter.empty:
        with suppress(TypeError, ValueError):  # a default need not be storable
            layout = layout._replace(default_matches=bool(forms & _stored_forms(default, name)))
    if is_only:
        return layout
    required: list[tuple[Place, ...]] = [
        (("kwargs", key), ("args", positions[key])) if key in positions else (("kwargs", key),)
        for key, value in defaults.items()
        if value is Parameter.empty
    ]
    has_no_limit = any(p.kind == p.VAR_POSITIONAL for p in parameters)
    excess = () if has_no_limit else (("args", len(positions)),)
    return layout._replace(required=tuple(required), excess=excess)
