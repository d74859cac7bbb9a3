"""Reading of .env files with python-dotenv.

Messages give a line's number and nothing of its text, because even the part before = may be a piece of a
secret.
"""

from __future__ import annotations

import io
import re
from typing import NamedTuple

from pgbr.text_files import decode_text

# The warnings about the files that this process loaded. `pgbr.system_checks` reports them.
WARNINGS: list[str] = []

SECRET_NAME = re.compile(r"(?!.*_FILE$).*(?:SECRET|PASSWORD|TOKEN|KEY|(?:DATABASE|DIRECT|EMAIL)_URL)")

UNREADABLE = "cannot be read. Write it as NAME=value, or start it with # to make it a comment."
UNPRINTABLE = (
    "has typographic quotes or an invisible character, or is not valid UTF-8. Type it again with straight "
    "quotes, and save the file as UTF-8."
)
AMBIGUOUS_SECRET = (
    "has a secret with a #, a quote or a backslash, which programs read in different ways. Move a comment to "  # noqa: S105
    "its own line, and put the secret in single quotes. If it has a quote or a backslash, put it in a file "
    "and add _FILE to its name."
)
ESCAPED = (
    "has a backslash inside quotes, which programs read in different ways. Remove the quotes, or put a "
    "secret in a file and add _FILE to its name."
)
LOWER_CASE = "has no effect, because the names of settings are upper-case. Write the name in upper case."
NOT_EXPANDED = (
    "refers to a variable, but variables are not expanded. Write the value itself, or put it in single "
    "quotes if the $ is meant literally."
)


class Setting(NamedTuple):
    """The value of an assignment, and a warning about it or "". That completes "Line 3 of PATH …"."""

    value: str
    line: int
    warning: str


class InvalidLine(ValueError):
    """A line has no certain meaning. The message completes "Line 3 of PATH …"."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


def parse(content: bytes) -> dict[str, Setting]:
    """Return the last assignment of each name. Raise `InvalidLine`, or `ValueError` for the whole file."""
    from dotenv.parser import parse_stream  # Most commands start without such a file.

    stream = io.StringIO(decode_text(content, "surrogateescape"))  # A comment may be in another encoding.
    settings = {}
    for name, value, (text, start), is_error in parse_stream(stream):
        line = start + text.removesuffix(text.lstrip()).count("\n")  # The text starts with any empty lines.
        if name is None and not is_error:
            continue
        if name is None or value is None or not re.fullmatch(r"\w+", name, re.ASCII):
            raise InvalidLine(line, UNREADABLE)
        typed = text.partition("=")[2].strip()
        if "\\" in typed and value not in typed:
            raise InvalidLine(line, ESCAPED)
        if not value.isprintable() or typed.startswith(("\u201c", "\u2018")):
            raise InvalidLine(line, UNPRINTABLE)
        if SECRET_NAME.match(name) and not _is_literal(typed, value):
            raise InvalidLine(line, AMBIGUOUS_SECRET)
        settings[name] = Setting(value, line, _find_warning(name, typed))
    return settings


def _is_literal(typed: str, value: str) -> bool:
    """Return whether every reader takes the text for this value. A wrong key would encrypt new data."""
    if value.startswith(("'", '"')):
        return False
    return typed in (value, f"'{value}'") or (typed == f'"{value}"' and "\\" not in value)


def _find_warning(name: str, typed: str) -> str:
    if name != name.upper() and not name.endswith("_proxy"):  # HTTP clients read https_proxy and no_proxy.
        return LOWER_CASE
    # Generated secrets often contain a bare $.
    reference = r"\$[{(]\w" if SECRET_NAME.match(name) else r"\$[{(A-Za-z_]"
    is_reference = re.search(reference, re.split(r"\s#", typed)[0]) and not typed.startswith("'")
    return NOT_EXPANDED if is_reference else ""
