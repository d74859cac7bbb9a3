"""Reading of secrets and certificates from a file, stdin or a prompt.

Errors name the option and never its value, which may be the secret itself, passed by mistake.
"""

from __future__ import annotations

import sys
from getpass import getpass
from pathlib import Path

from dashboard.management.base import Refused
from pgbr import text_files

STDIN = "-"
MAX_BYTES = 2**20  # Several times the size of a system's CA bundle.


def read_text(path: str, flag: str) -> str:
    """Return a file's text, or stdin's if `path` is "-", without a BOM, CRs or surrounding whitespace.

    Raise `Refused` if it is unreadable, empty or too large.
    """
    source = "stdin" if path == STDIN else "the file"
    try:
        text = text_files.read_text(None if path == STDIN else Path(path), MAX_BYTES).strip()
    except ValueError as error:
        raise Refused(f"{flag}: {source} {error}") from None
    if not text:
        raise Refused(f"{flag}: {source} is empty.")
    return text


def read_secret(path: str | None, flag: str, label: str) -> str:
    """Return a one-line secret from a file or stdin. On a terminal, "-" and None prompt for it.

    `label` names it in the prompt and in errors. Raise `Refused`.
    """
    if path in (None, STDIN) and sys.stdin.isatty():
        try:
            secret = getpass(f"Enter the {label} (not shown): ").strip()
        except EOFError, UnicodeError:
            secret = ""  # nosec B105
        if not secret:
            raise Refused(f"No {label} was entered. Nothing was changed.")
        return secret
    if path is None:
        raise Refused(f"No {label} was given. Pass `{flag} PATH`, or `{flag} -` and write it to stdin.")
    secret = read_text(path, flag)
    if "\n" in secret:
        raise Refused(f"{flag}: the input has several lines. It must contain only the {label}.")
    return secret
