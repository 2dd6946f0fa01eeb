"""The form field for a parameter of a task, chosen by its type hint."""

import json
from collections.abc import Callable, Mapping
from enum import Enum, EnumType
from functools import partial
from inspect import Parameter
from types import NoneType
from typing import Any, Literal, Union, get_args, get_origin

from django import forms
from django.core.exceptions import ValidationError
from django.db.models import Model
from django.utils.translation import gettext
from django.utils.translation import gettext_lazy as _

from ...conf import get_settings
from ...handlers.known_tasks import KnownTask
from ...utils.foreign_code import call_guarded, safe_repr
from ..call_checks import ARRAYS, SCALARS, TYPED_FIELDS, Misfit, checked_text, fitted, hint_of
from ..formatting import LazyText
from ..messages.forms import StrictDecoder
from ..messages.masking import KeyMask


class JSONArgument(forms.CharField):
    """A JSON value. Django's JSONField would take `null`, `[]` and `{}` for an empty field."""

    widget = forms.Textarea(attrs={"rows": 2, "spellcheck": "false"})

    def __init__(self, hint: Any, *, typed: bool, **options: Any) -> None:
        super().__init__(**options)
        self.hint, self.typed = hint, typed

    def clean(self, value: Any) -> Any:
        if not (text := super().clean(value)):
            return None
        try:
            return converted(json.loads(text, cls=StrictDecoder), self.hint, typed=self.typed)
        except json.JSONDecodeError as error:
            text = gettext("This is not valid JSON (text needs double quotes): %(error)s")
            raise ValidationError(text % {"error": error}) from error
        except (ValueError, RecursionError) as error:
            raise ValidationError(str(Misfit(str(self.label), self.hint))) from error


def converted(value: Any, hint: Any, *, typed: bool) -> Any:
    """Return a JSON value as the argument for this hint; raise ValueError unless it fits."""
    return fitted(value, hint, partial(_converted_part, typed=typed))


def _converted_part(value: Any, hint: Any, *, typed: bool) -> Any:
    """Give a part the type that its own field would give it. A key of an object is text."""
    kind = get_origin(hint) or hint
    try:
        if typed and kind in (set, frozenset, tuple, frozendict):
            return kind(value)
        if typed and isinstance(kind, EnumType) and str(value) not in kind.__members__:
            return {str(member.value): member for member in hint}[str(value)]  # as it is stored
        if not typed:
            checked_text(value, kind)  # the task gets the text, and has to parse it
        is_plain = kind is Literal or (kind in SCALARS and type(value) in SCALARS[kind])
        field = None if is_plain else _field_of_type(hint, typed=typed)
        return field.clean(str(value)) if field else value
    except (KeyError, TypeError, ValidationError) as error:  # TypeError: a set contains a list
        raise ValueError from error


class ChoiceArgument(forms.ChoiceField):
    """One of several values of any type, by their labels."""

    def __init__(self, values: Mapping[str, Any]) -> None:
        super().__init__(choices=[("", "---------"), *((label, label) for label in values)])
        self.values = values

    def clean(self, value: Any) -> Any:
        return self.values.get(super().clean(value))


PLAIN_FIELDS: Mapping[Any, Callable[[], forms.Field]] = {
    bool: partial(ChoiceArgument, {"True": True, "False": False}),
    int: forms.IntegerField,
    float: forms.FloatField,
    str: partial(forms.CharField, strip=False),
}

VARIADIC_HELP: Mapping[Any, tuple[str, LazyText]] = {
    Parameter.VAR_POSITIONAL: ("*", _("Further positional arguments, as a JSON array.")),
    Parameter.VAR_KEYWORD: ("**", _("Further keyword arguments, as a JSON object.")),
}


def argument_field(task: KnownTask, parameter: Parameter) -> forms.Field:
    """Return the field of a parameter. Without a default, only `X | None` may be left empty."""
    whole, typed = hint_of(task, parameter), task.typed_arguments
    if parameter.kind in VARIADIC_HELP:
        stars, text = VARIADIC_HELP[parameter.kind]
        label = stars + parameter.name
        return JSONArgument(whole, typed=typed, label=label, required=False, help_text=text)
    hint, is_optional = _without_none(whole)
    field = _field_of_type(hint, typed=typed) or JSONArgument(
        whole, typed=typed, help_text=_json_help(hint)
    )
    field.label = parameter.name
    field.required = parameter.default is parameter.empty and not is_optional
    field.widget.attrs["autocomplete"] = "off"
    if not field.required:
        default = None if parameter.default is parameter.empty else parameter.default
        text = gettext("Default: %(value)s") % {"value": shown_default(parameter.name, default)}
        field.help_text = f"{field.help_text} {text}".strip()
    return field


def shown_default(name: str, default: object) -> str:
    """Return the default as Python code, masked by MQLITE["ADMIN_MASKED_KEYS"]."""
    if not (keys := get_settings().admin_masked_keys):
        return safe_repr(default)
    mask = KeyMask(keys, None, task=None)
    # The second mask is for values that are not JSON, such as a dataclass.
    return call_guarded(
        lambda: mask.text(safe_repr(mask.data({name: default})[name])), lambda error: "…"
    )


def _json_help(hint: Any) -> LazyText:
    kind = get_origin(hint) or hint
    if kind in (dict, frozendict, Mapping):
        return _('A JSON object, such as {"days": 7}.')
    if kind in ARRAYS:
        return _("A JSON array, such as [42].")
    return _('JSON, such as 17, "text" or [1, 2].')


def _without_none(hint: Any) -> tuple[Any, bool]:
    """Return X and True for `X | None`. A union of several other types is Any."""
    if get_origin(hint) is not Union:
        return hint, False
    others = [member for member in get_args(hint) if member is not NoneType]
    return others[0] if len(others) == 1 else Any, NoneType in get_args(hint)


def _field_of_type(hint: Any, *, typed: bool) -> forms.Field | None:
    if get_origin(hint) is Literal:
        return ChoiceArgument({repr(value): value for value in get_args(hint)})
    if not isinstance(hint, type):
        return None
    if make := PLAIN_FIELDS.get(hint) or (TYPED_FIELDS.get(hint) if typed else None):
        return make()
    if typed and issubclass(hint, Enum):
        return ChoiceArgument({member.name: member for member in hint})
    is_model = issubclass(hint, Model) and hint is not Model and not hint._meta.abstract
    return _key_field(hint) if typed and is_model else None


def _key_field(model: type[Model]) -> forms.Field:
    """Return a field for a primary key, because a list of the rows could be endless."""
    words = {"model": model._meta.label}
    return forms.ModelChoiceField(
        model._default_manager.all(),  # noqa: SLF001 - documented
        widget=forms.TextInput,
        help_text=gettext("The primary key of a row of %(model)s.") % words,
        error_messages={"invalid_choice": gettext("%(model)s has no row with this key.") % words},
    )
