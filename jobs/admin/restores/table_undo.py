"""Confirmation pages for the rows that an in-place table restore keeps for Undo."""

from __future__ import annotations

from dataclasses import replace

from jobs.admin.common.confirm import Confirmation
from jobs.models import WritingRow

LOCK_NOTICE = "The tables are locked while their rows are copied. No other table changes."


def describe_kept_rows(row: WritingRow) -> str:
    state = "previous" if row.undone_at is None else "restored"
    return f"the {state} rows of the selected tables in {row.target_name}"


def switch_rows_confirmation(plan: Confirmation, row: WritingRow, until: str) -> Confirmation:
    """Adapt an undo or redo confirmation page to a restore of selected tables in place.

    Such a restore switches the tables' rows instead of swapping whole databases.
    """
    if row.undone_at is None:
        effect = (
            "get their previous rows back. Tables and views that the restore created are dropped, with any "
            "indexes or triggers that were added to them since"
        )
    else:
        effect = "get the restored rows again"
    steps = [
        f"The selected tables in {row.target_name} {effect}.",
        f"Their current rows, including changes made since, are kept. You can switch back {until}.",
        LOCK_NOTICE,
    ]
    return replace(plan, steps=steps, purpose="switch the rows")


def drop_rows_confirmation(plan: Confirmation, row: WritingRow) -> Confirmation:
    return replace(
        plan,
        lost=[f"{row.kept_name}, which holds {describe_kept_rows(row)}. They cannot be brought back."],
        kept=["The live tables and all backups stay unchanged."],
    )
