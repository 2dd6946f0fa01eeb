"""The links and the forms of a page, as a browser would follow and submit them."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from html.parser import HTMLParser
from typing import Any
from urllib.parse import urljoin

from .pages import text_of

Fields = dict[str, Any]


@dataclass
class Form:
    url: str = ""
    is_post: bool = False
    fields: Fields = field(default_factory=dict)
    buttons: list[dict[str, Any]] = field(default_factory=list)
    choices: dict[str, list[str]] = field(default_factory=dict)
    """The values of each select, and of each checkbox that is not checked."""

    def clicks(self) -> Iterator[tuple[str, Fields, Fields]]:
        """Yield the URL, the fields and the choice of each button and of each action of a list."""
        for button in self.buttons:
            url = urljoin(self.url, button.get("formaction", ""))
            own = {button["name"]: button.get("value", "")} if "name" in button else {}
            if "index" not in own:
                yield url, self.fields | own, own
                continue
            rows = {"_selected_action": self.choices["_selected_action"]}
            for action in filter(None, self.choices["action"]):
                yield url, self.fields | own | rows | {"action": action}, own | {"action": action}


class Page(HTMLParser):
    def __init__(self, response: Any) -> None:
        super().__init__()
        self.url = response.wsgi_request.get_full_path()
        self.links: list[str] = []
        self._forms: dict[Any, Form] = {}
        self._form, self._select, self._textarea = Form(), "", ""
        self.feed(text_of(response).partition('<div id="content"')[2])
        self.forms = [form for form in self._forms.values() if form.is_post]

    def handle_starttag(self, tag, attrs):  # noqa: C901 - a branch for each tag
        values = dict(attrs)
        kind, name, value = values.get("type"), values.get("name"), values.get("value") or ""
        form = self._forms.setdefault(values["form"], Form()) if "form" in values else self._form
        if tag == "a" and "href" in values:
            self.links.append(urljoin(self.url, values["href"]))
        elif tag == "form":
            self._form = form = self._forms.setdefault(values.get("id") or object(), Form())
            form.url = urljoin(self.url, values.get("action") or "")
            form.is_post = values.get("method") == "post"
        elif kind == "submit" or (tag == "button" and kind is None):
            form.buttons.append(values)
        elif kind in ("checkbox", "radio") and "checked" not in values:
            form.choices.setdefault(name, []).append(value)
        elif tag == "input" and name:
            form.fields.setdefault(name, []).append(value or ("on" if kind == "checkbox" else ""))
        elif tag == "select":
            self._select = name
        elif tag == "option":
            form.choices.setdefault(self._select, []).append(value)
            if "selected" in values or self._select not in form.fields:
                form.fields[self._select] = [value]
        elif tag == "textarea":
            self._textarea = name

    def handle_data(self, data):
        if self._textarea:
            self._form.fields[self._textarea] = [data.removeprefix("\n")]
            self._textarea = ""

    def handle_endtag(self, tag):
        if tag == "form":
            self._form = Form()


def form_with(name: str, response: Any) -> Fields:
    """Return the fields of the page's form that has this field."""
    (fields,) = [form.fields for form in Page(response).forms if name in form.fields]
    return fields
