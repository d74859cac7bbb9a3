"""The rule that every name which a user gives to an object must follow."""

from __future__ import annotations

import re

from jobs.errors import InvalidValue

CONNECTION_STRING = re.compile(r"://|\b(password|pwd)\s*=", re.IGNORECASE)


def refuse_url_as_name(name: str, current: str = "") -> None:
    """Raise `InvalidValue` if a new name is a URL or a connection string.

    Names appear in logs, notifications and file paths, so they must not contain a password or token.
    """
    if name != current and CONNECTION_STRING.search(name):
        raise InvalidValue("name", "A name cannot be a URL or a connection string. Choose another name.")
