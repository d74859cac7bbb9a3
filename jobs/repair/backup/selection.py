"""The tables, columns and rows that a repair from a backup or a time covers."""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection
from dataclasses import dataclass, field

from jobs.errors import ServiceError
from jobs.restore.tables.as_table import unquote
from jobs.util.text import quote_identifier

MAX_CONDITIONS = 1000
MAX_CONDITION_CHARS = 10_000
CONDITION = re.compile(r'((?:"[^"]*+"|[^"=])*+)=(.*)', re.DOTALL)
PLAIN_NAME = re.compile(r"[a-z_][a-z0-9_]*")
NOT_TEXT = re.compile(r"[\0\ud800-\udfff]")


@dataclass(frozen=True)
class Selection:
    """`tables` are patterns. With `columns`, old values are restored instead of missing rows.

    `where` has pairs of a column, or TABLE.COLUMN, and its old value as text. These values are row data.
    """

    tables: tuple[str, ...]
    columns: tuple[str, ...] = ()
    where: tuple[tuple[str, str], ...] = field(default=(), repr=False)

    def require_valid(self) -> None:
        """Raise `ServiceError` if the selection is incomplete or too large."""
        if not self.tables:
            raise ServiceError("Select the tables to repair with `--table`.")
        if len(self.where) > MAX_CONDITIONS:
            raise ServiceError(f"`--where` can be given at most {MAX_CONDITIONS:,} times.")


def parse_where(text: str) -> tuple[str, str]:
    """Split COLUMN=VALUE at its first equals sign outside double quotes. Raises `ServiceError`."""
    if len(text) > MAX_CONDITION_CHARS or NOT_TEXT.search(text):
        raise ServiceError(f"`--where` must be valid text of at most {MAX_CONDITION_CHARS:,} characters.")
    match = CONDITION.fullmatch(text)
    if match is None or not match[1].strip():
        raise ServiceError("`--where` must have the form COLUMN=VALUE, such as customer_id=42.")
    return match[1].strip(), match[2]


def name_argument(*parts: str) -> str:
    """Return what to type in a shell to select exactly this column, or this schema and table."""
    return shlex.quote(".".join(one if PLAIN_NAME.fullmatch(one) else quote_identifier(one) for one in parts))


def find_column(text: str, names: Collection[str]) -> str | None:
    """Return the name that a user means: `text` itself, or else what it stands for in SQL."""
    return next((name for name in (text, unquote(text)) if name in names), None)
