"""The manual, which is installed with pgbr, so that it matches the version and needs no other host."""

from __future__ import annotations

import mimetypes
import re
from itertools import pairwise
from urllib.parse import urljoin

from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase
from django.urls import reverse
from django.views.decorators.http import require_safe

from dashboard.pages.common.views import render_site_page
from pgbr.paths import MANUAL

LINK_TARGET = re.compile(r'(?<=<a href=")[^"]+')
# The rest of the repository is not installed.
OUTSIDE_LINK = re.compile(r'<a href="(?:\.\./|site/)[^"]*">(.*?)</a>', re.DOTALL)


@require_safe
def manual_page(request: HttpRequest, name: str) -> HttpResponseBase:
    """Serve a file under its name in docs/, so that the pages' relative links lead to it."""
    file = MANUAL / name
    if file not in (*MANUAL.glob("*.*"), *MANUAL.glob("images/*")):
        raise Http404
    if file.suffix != ".md":
        return HttpResponse(file.read_bytes(), content_type=mimetypes.guess_type(name)[0])
    text = file.read_text(encoding="utf-8")
    title = text.partition("\n")[0].removeprefix("# ")
    address = reverse("manual", args=[file.name])
    html = LINK_TARGET.sub(lambda target: urljoin(address, target[0]), _render(text))
    return render_site_page(request, "manual.html", title, html=html)


def _render(text: str) -> str:
    from markdown_it import MarkdownIt  # Only this page needs it in memory.

    markdown = MarkdownIt().enable("table")
    tokens = markdown.parse(text)
    for token, following in pairwise(tokens):
        token.attrs.pop("style", None)  # It aligns a column, but the content security policy forbids it.
        if token.type == "heading_open":  # These are GitHub's anchors.
            token.attrs["id"] = re.sub(r"[^\w\- ]", "", following.content.lower()).replace(" ", "-")
    return OUTSIDE_LINK.sub(r"\1", markdown.renderer.render(tokens, markdown.options, {}))
