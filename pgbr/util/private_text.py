"""Marks for the parts of a message that may be row values or secrets.

Code that quotes such a value marks it. The marks stay in the text while other code adds the object and the
advice. Whatever stores, logs or sends a message calls `hide`. Only an interface that answers a user who may
see the values calls `reveal`.
"""

from __future__ import annotations

import re

START, END = "⦃", "⦄"
HIDDEN = "[hidden]"
# A mark never spans lines. If a message was cut inside a mark, the rest of the line is private.
MARKED = re.compile(f"{START}[^{END}\n]*{END}?")


def private(text: str) -> str:
    """Return `text` as one line that is marked as private. A blank text needs no mark."""
    if not text.strip():
        return text
    line = reveal(text).replace("\n", " ")
    return f"{START}{line}{END}"


def hide(text: str) -> str:
    """Replace the private parts of `text` with a placeholder."""
    return MARKED.sub(HIDDEN, text)


def reveal(text: str) -> str:
    """Return the whole of `text`, without marks."""
    return text.replace(START, "").replace(END, "")


def shorten(text: str, limit: int, ending: str = "") -> str:
    """Cut `text` to `limit` characters and `ending`. A cut mark is closed, so that advice can follow."""
    if len(text) <= limit:
        return text
    kept = text[:limit]
    if kept.rfind(START) > kept.rfind(END):
        kept += END
    return kept + ending
