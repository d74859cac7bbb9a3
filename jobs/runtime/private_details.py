"""The row values in a job's error, warnings and log, which only users who could start the job may see.

Those columns are stored without the values, so no reader of them can leak one. The column
`sealed_details` has the lines that lost something, each as a pair of its stored and its whole text.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User

from jobs.access.roles import Role, has_role
from jobs.access.secrets import decrypt, encrypt
from jobs.metadata.sql import sanitize_text
from jobs.models import HistoryRow
from jobs.runtime.summaries import warnings_of
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.quoted_values import mark_tool_log
from pgbr.util.private_text import START, hide, reveal


def with_details(columns: Mapping[str, Any], error: str = "") -> dict[str, Any]:
    """Return the columns of a job's result, with `sealed_details` if they or `error` have private parts."""
    texts = {
        "error": error,
        "warnings": "\n".join(columns.get("warnings", ())),
        "log": mark_tool_log(columns.get("log", "")),
    }
    details: dict[str, list[tuple[str, str]]] = {}
    for name, text in texts.items():
        for line in text.split("\n"):
            if START in line:
                pair = sanitize_text(hide(line)), sanitize_text(reveal(line))
                details.setdefault(name, []).append(pair)
    if not details:
        return dict(columns)
    return {**columns, "sealed_details": encrypt(json.dumps(details))}


def show_details(row: HistoryRow, user: User) -> None:
    """Put the values back into a row that the user can see, if the user may run jobs. Never save that row."""
    if not row.sealed_details or not has_role(user, Role.OPERATOR):
        return
    try:
        details = json.loads(decrypt(row.sealed_details, "The job's details"))
    except CannotDecrypt:
        return  # The stored text is still worth showing.
    if row.error:
        row.error = _whole_text(row.error, details.get("error", []))
    row.warnings = [_whole_text(warning, details.get("warnings", [])) for warning in warnings_of(row)]
    row.log = _whole_text(row.log, details.get("log", []))


def _whole_text(text: str, pairs: list[list[str]]) -> str:
    """Replace stored lines with whole ones, and keep any note that was appended later.

    Different lines can look alike without their values, so each pair is removed once it is used.
    """
    lines = []
    for line in text.split("\n"):
        for stored, whole in pairs:
            if line.startswith(stored):
                line = whole + line.removeprefix(stored)
                pairs.remove([stored, whole])
                break
        lines.append(line)
    return "\n".join(lines)
