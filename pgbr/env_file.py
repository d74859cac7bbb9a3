"""Parsing of .env files.

Warnings give a line's number and nothing of its text, because even the part before = may be a piece of a
secret.
"""

from __future__ import annotations

import codecs
import re
from dataclasses import dataclass, field

# The warnings about the files that this process loaded. `pgbr.system_checks` reports them.
WARNINGS: list[str] = []

BLANKS = " \t\u00a0\u202f\u200b\u2060\ufeff"
ASSIGNMENT = re.compile(rf"(?:export\s+|set\s+|\$env:)?([A-Za-z_0-9]+)[{BLANKS}]*=([^\0]*)")
SECRET_NAME = re.compile(r"(?!.*_FILE$).*(?:SECRET|PASSWORD|TOKEN|KEY|(?:DATABASE|DIRECT|EMAIL)_URL)")
QUOTED = r"""(?:"(?:\\.|[^"\\])*"|'[^']*'|\u201c[^\u201d]*\u201d|\u2018[^\u2019]*\u2019)"""
QUOTE_PAIRS = ('""', "''", "\u201c\u201d", "\u2018\u2019")

UNREADABLE = "cannot be read and is ignored. Write it as NAME=value, or start it with # to make it a comment."
LOWER_CASE = "has no effect, because the names of settings are upper-case. Write the name in upper case."
NOT_EXPANDED = (
    "refers to a variable, but variables are not expanded. Write the value itself, or put it in single "
    "quotes if the $ is meant literally."
)
SECRET_COMMENT = (
    "has a # that is read as part of the secret. Move a comment to a separate line, or put the whole value "  # noqa: S105
    "in quotes."
)
OPEN_QUOTE = "has a quote that does not enclose the whole value, so it is read as part of the value."


@dataclass(frozen=True)
class Setting:
    """One assignment, with any warning about how it was read."""

    line: int
    name: str
    value: str = field(repr=False)
    warning: str = ""


class EncodingError(ValueError):
    """A setting is in an unknown encoding. The message completes "The settings file PATH …"."""


def parse(content: bytes) -> tuple[list[Setting], list[int]]:
    """Return a file's assignments in order, and the numbers of the lines that cannot be read.

    Raise `EncodingError` for undecodable bytes outside comments.
    """
    encoding = detect_encoding(content)
    try:
        text = content.decode(encoding, "surrogateescape")
    except UnicodeDecodeError:
        raise EncodingError(f"is not valid {encoding.upper()}. Save it as UTF-8.") from None
    settings: list[Setting] = []
    unreadable: list[int] = []
    for number, raw in enumerate(text.replace("\r\r\n", "\n").splitlines(), 1):
        line = raw.strip(BLANKS)
        if not line or line.startswith("#"):
            continue
        match = ASSIGNMENT.fullmatch(line)
        value, warning = _read_value(match[1], match[2]) if match else (line, "")
        if re.search(r"[\ud800-\udfff]", value):
            raise EncodingError(f"is not valid UTF-8 in line {number}. Save it as UTF-8.")
        if match:
            settings.append(Setting(number, match[1], value, warning))
        else:
            unreadable.append(number)
    return settings, unreadable


def detect_encoding(content: bytes) -> str:
    """Return the name of the Unicode encoding that a text file appears to use."""
    if content.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        return "utf-32"
    if content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    # Without a byte order mark, UTF-16 shows in the zero byte of each ASCII character.
    if len(content) % 2 == 0 and re.match(rb"(?:[^\0]\0){2}|(?:\0[^\0]){2}", content):
        return "utf-16-le" if content[0] else "utf-16-be"
    return "utf-8"


def _read_value(name: str, text: str) -> tuple[str, str]:
    """Return the value of the text after =, and a warning or ""."""
    secret = SECRET_NAME.match(name.upper()) is not None
    value = text.strip(BLANKS)
    if not secret:
        quoted = re.fullmatch(rf"({QUOTED})\s*#.*", value)
        if quoted:
            value = quoted[1]
        elif not _is_quoted(value):
            value = re.split(r"\s#", text, maxsplit=1)[0].strip(BLANKS)
    warning = _find_warning(name, value, secret)
    if not _is_quoted(value):
        return value, warning
    if value.startswith("'\"") and value.endswith("\"'") and len(value) > 3:
        value = value[1:-1]  # django-environ removed both pairs, and a secret must keep its value.
    if value[0] == '"':  # As in django-environ, a backslash escapes anything but r, n and t.
        return re.sub(
            r"\\(.)", lambda match: match[0] if match[1] in "rnt" else match[1], value[1:-1]
        ), warning
    return value[1:-1], warning


def _is_quoted(value: str) -> bool:
    return len(value) > 1 and value[0] + value[-1] in QUOTE_PAIRS


def _find_warning(name: str, value: str, secret: bool) -> str:
    if name != name.upper() and not name.endswith("_proxy"):  # HTTP clients read https_proxy and no_proxy.
        return LOWER_CASE
    if not _is_quoted(value):
        if secret and re.search(r"\s#|^#\s", value):
            return SECRET_COMMENT
        if value.startswith(tuple(pair[0] for pair in QUOTE_PAIRS)):
            return OPEN_QUOTE
    # Generated secrets often contain a bare $.
    reference = r"(?<!\\)\$(?:\{\w|\(\w)" if secret else r"(?<!\\)\$[{(A-Za-z_]"
    return NOT_EXPANDED if not value.startswith("'") and re.search(reference, value) else ""
