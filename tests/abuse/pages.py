"""An HTML parser that collects a page's forms, fields and elements."""

from __future__ import annotations

from dataclasses import dataclass, field
from html.parser import HTMLParser

from dashboard.templatetags.acting import ACCOUNT_FIELD

VOID = {"area", "base", "br", "col", "embed", "hr", "img", "input", "link", "meta", "source", "track", "wbr"}
Attributes = list[tuple[str, str | None]]


@dataclass
class FilledForm:
    """A form as a browser would submit it, without the submit button."""

    action: str
    method: str
    fields: dict[str, list[str]] = field(default_factory=dict)
    choices: set[str] = field(default_factory=set)  # names of select, radio and hidden fields


class Page(HTMLParser):
    """A parsed page. `tags` lists all elements with their attributes, in document order."""

    def __init__(self, text: str) -> None:
        super().__init__(convert_charrefs=True)
        self.forms: list[FilledForm] = []
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self._form: FilledForm | None = None
        self._select = self._area = ""
        self._shown = ""
        self.feed(text)
        self.close()

    def handle_starttag(self, tag: str, attrs: Attributes) -> None:
        given = dict(attrs)
        self.tags.append((tag, given))
        if tag == "form":
            self._form = FilledForm(given.get("action") or "", (given.get("method") or "get").lower())
            self.forms.append(self._form)
        if self._form is None:
            return
        name, value = given.get("name") or "", given.get("value") or ""
        # A form with a changed account is refused unread, so tests that change fields would check nothing.
        if tag == "input" and name and name != ACCOUNT_FIELD:
            self._input(name, value, given)
        elif tag == "select" and name:
            self._select = name
            self._form.choices.add(name)
            self._form.fields.setdefault(name, [])
        elif tag == "option" and self._select:
            known = self._form.fields[self._select]
            if "selected" in given or not known:
                known[:] = [value]
        elif tag == "textarea":
            self._area, self._shown = name, ""

    def _input(self, name: str, value: str, given: dict[str, str | None]) -> None:
        assert self._form is not None
        kind = given.get("type") or "text"
        if kind in ("hidden", "radio"):
            self._form.choices.add(name)
        if kind in ("submit", "button", "file") or (kind in ("checkbox", "radio") and "checked" not in given):
            return
        self._form.fields.setdefault(name, []).append(value or ("on" if kind == "checkbox" else ""))

    def handle_data(self, data: str) -> None:
        self._shown += data

    def handle_endtag(self, tag: str) -> None:
        if tag == "textarea" and self._form is not None and self._area:
            self._form.fields[self._area] = [self._shown.removeprefix("\n")]
            self._area = ""
        elif tag == "select":
            self._select = ""
        elif tag == "form":
            self._form = None
