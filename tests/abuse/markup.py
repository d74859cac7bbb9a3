"""Helpers that look for injected markup in pages."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from tests.abuse.addresses import addresses
from tests.abuse.pages import Page
from tests.abuse.role_requests import OwnedObjects

ADDRESSES = ("href", "src", "action", "formaction", "srcset", "poster", "data", "xlink:href", "background")
ALLOWED_URL = re.compile(r"(/(?!/)|\?|#|https://www\.postgresql\.org/|$)")
FILES = ("/static/", "/admin/jsi18n/")
NAME = re.compile(r"[a-z][a-z0-9-]*(:[a-z]+)?")
# SVG tags match too, because HTML parsers convert them to lower case.
TAGS = re.compile(r"[a-z][a-z0-9]*")


def pages(of: OwnedObjects) -> Iterator[tuple[str, Any]]:
    for path in sorted({each.theirs for each in addresses(of)}):
        if not path.endswith(("/logout/", "/download", "/api/events")):
            yield path, of.ada.client.get(path)


def injected_markup(text: str) -> list[str]:
    """Return the elements and attributes of a page that pgbr's templates never produce."""
    page, found = Page(text), []
    for tag, given in page.tags:
        if not TAGS.fullmatch(tag) or tag in ("iframe", "object", "embed", "base", "style"):
            found.append(f"<{tag}>")
        if tag in ("script", "img") and not (given.get("src") or "").startswith(FILES):
            found.append(f"<{tag} src={given.get('src')}>")
        for name, value in given.items():
            if not NAME.fullmatch(name) or name.startswith("on") or name in ("style", "srcdoc"):
                found.append(f"<{tag} {name}>")
            if name in ADDRESSES and not ALLOWED_URL.match(value or ""):
                found.append(f"<{tag} {name}={value}>")
    return found
