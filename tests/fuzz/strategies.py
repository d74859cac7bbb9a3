"""Hypothesis strategies shared by several properties."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import quote

from hypothesis import strategies as st

# Characters that are special in a URL, a .pgpass file, a conninfo string, a service file or a shell.
AWKWARD = ":\\/@#?&%=+ '\"[],;$*!-_.~|<>{}^`()\t"
texts = st.text(st.sampled_from(AWKWARD) | st.characters(exclude_categories=["Cs", "Cc"]), max_size=12)
anything = st.text(st.characters(), max_size=40)  # includes lone surrogates and control characters

json_leaves = st.none() | st.booleans() | st.integers() | st.floats() | anything
json_values = st.recursive(
    json_leaves,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(anything, inner, max_size=4),
    max_leaves=8,
)


@st.composite
def encoded(draw: st.DrawFn, source: st.SearchStrategy[str] = texts) -> tuple[str, str]:
    """Draw a string and a percent-encoded form of it, which may encode more than is required.

    Both uppercase and lowercase hex digits occur.
    """
    text = draw(source)
    spelled = quote(text, safe="")
    if draw(st.booleans()):
        spelled = "".join(quote(c, safe="") if len(c.encode()) > 1 else f"%{ord(c):02x}" for c in text)
    return text, spelled


@st.composite
def mutated(draw: st.DrawFn, originals: Sequence[bytes], most: int = 4) -> bytes:
    """Draw one of the originals with up to `most` mutations, such as truncation or bit flips."""
    data = draw(st.sampled_from(originals))
    for _ in range(draw(st.integers(0, most))):
        at = draw(st.integers(0, len(data)))
        match draw(st.sampled_from(["truncate", "flip", "set", "insert", "remove", "splice", "extend"])):
            case "truncate":
                data = data[:at]
            case "flip" if at < len(data):
                data = data[:at] + bytes([data[at] ^ (1 << draw(st.integers(0, 7)))]) + data[at + 1 :]
            case "set":
                new = draw(st.sampled_from([b"\xff\xff\xff\xff", b"\0\0\0\0", b"\x01", b"\x7f\xff\xff\xff"]))
                data = data[:at] + new + data[at + len(new) :]
            case "insert":
                data = data[:at] + draw(st.binary(max_size=16)) + data[at:]
            case "remove":
                data = data[:at] + data[at + draw(st.integers(1, 600)) :]
            case "splice":
                other = draw(st.sampled_from(originals))
                data = data[:at] + other[draw(st.integers(0, len(other))) :]
            case "extend":
                data += draw(st.binary(max_size=64) | st.just(b"\0" * 1024) | st.sampled_from(originals))
    return data
