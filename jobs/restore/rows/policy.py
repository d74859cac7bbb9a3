"""The user's choices about the rows that a repair leaves alone."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Policy:
    """With `skip_conflicts`, the rows without a conflict are changed even if others have one.

    `keep_tables` are patterns of tables that are not changed, such as an audit log. `keep_columns` name
    columns, such as updated_at, in which a later write is kept and is no conflict.
    """

    skip_conflicts: bool = False
    keep_tables: tuple[str, ...] = ()
    keep_columns: tuple[str, ...] = ()
