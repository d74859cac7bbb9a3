"""The rules about which sources, selections and policies go together. They need no connection."""

from __future__ import annotations

from dataclasses import replace

from jobs.errors import InvalidValue, ServiceError
from jobs.repair.engine.model.report import KINDS
from jobs.repair.engine.model.row_list import transactions_among
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, Period, Source, State, Transactions
from jobs.repair.selections.selection import MAX_CONDITIONS, RepairSelection
from pgbr.util.text import format_names, join_names

NOTHING_LEFT = "All transactions are left out. Keep at least one."


def require_valid(order: RepairOrder) -> None:
    """Raise `ServiceError` if the order is incomplete, contradicts itself or is too large."""
    source = order.source
    for selection in (order.selection, *order.added_selections):
        require_consistent(selection)
    if isinstance(source, OldState):
        _require_comparable(order)
    if order.policy.adjust_columns and not can_adjust(source):
        raise ServiceError(
            "`--adjust-column` needs the mistake's difference. A comparison with the live rows also contains "
            "all later writes, so it would erase them. Revert the transactions, or give `--until` a time or "
            "a backup from just after the mistake."
        )
    if isinstance(source, Period):
        _require_forward(order, source)
    _require_known_ids(order)


def _require_known_ids(order: RepairOrder) -> None:
    left_out = order.policy.leave_out
    if unknown := set(transactions_among(left_out)).difference(map(str, order.read_ids)):
        raise InvalidValue(
            "leave_out", f"`--leave-out` names no transaction of this repair: {format_names(unknown)}."
        )
    if order.read_ids and not order.reverted_ids:
        raise InvalidValue("leave_out", NOTHING_LEFT)
    if left_out and not (order.source.is_exact or order.preview_id):
        raise InvalidValue(
            "leave_out",
            "The IDs in `--leave-out` fit only the preview that listed them. Preview without them, and then "
            "leave the rows out again.",
        )


def can_adjust(source: Source) -> bool:
    """Return whether the source shows how much the mistake added to a counter."""
    return source.is_exact or (isinstance(source, Period) and not source.end.is_now)


def with_implied_end(source: Source, selection: RepairSelection) -> Source:
    """Return one state as a period until now if the selection asks for more than it can do.

    One state gives either missing rows or named columns. Deleting rows always needs an explicit end.
    """
    own_kind = "updated" if selection.columns else "deleted"
    if isinstance(source, OldState) and selection.kinds != (own_kind,) and "inserted" not in selection.only:
        return source.until(State()) if selection.only or selection.where_new else source
    return source


def with_replay(order: RepairOrder) -> RepairOrder:
    """Return the order with a forced replay, or raise `InvalidValue` if it reads no transactions."""
    if order.preview_id or not isinstance(order.source, Transactions):
        raise InvalidValue(
            "replay", "Only a new revert of transactions can force a replay. Omit that option."
        )
    return replace(order, source=replace(order.source, forces_replay=True))


def require_start(order: RepairOrder) -> OldState:
    """Return the order's source, or raise `InvalidValue` if it cannot be the start of a period."""
    if order.preview_id or not isinstance(order.source, OldState):
        raise InvalidValue("until", "`--until` is only for a repair from a backup, a time or a point.")
    return order.source


def _require_comparable(order: RepairOrder) -> None:
    """Refuse to select changes that the comparison of two states does not look for."""
    selection = order.selection
    if not selection.tables:
        raise ServiceError("Select the tables to repair with `--table`.")
    kinds = selection.kinds
    if not isinstance(order.source, Period):
        if "inserted" in kinds:
            raise ServiceError("Deleting inserted rows needs the end of a period. Add `--until`.")
        kinds = ("updated",) if selection.columns else ("deleted",)
    # In an emptied table, a changed row is a deleted and an inserted one. Both halves must be selected.
    splits_rows = kinds != KINDS or selection.where or selection.where_new
    if order.policy.trust_keys and "inserted" in kinds and splits_rows:
        raise ServiceError(
            "With `--trust-keys`, a period can revert inserted rows only together with all other changes of "
            "its tables."
        )
    if {"deleted", "inserted"}.issubset(kinds):  # A preview shows both with one key as an update.
        kinds = KINDS
    for added in order.added_selections:
        if not set(added.only) <= set(kinds) or (added.columns and "updated" not in kinds):
            raise ServiceError(
                f"The preview has only {join_names(kinds)} rows. Start another preview with this selection."
            )


def require_consistent(selection: RepairSelection) -> None:
    for flag, conditions in (("--where", selection.where), ("--where-new", selection.where_new)):
        if len(conditions) > MAX_CONDITIONS:
            raise ServiceError(f"`{flag}` can be given at most {MAX_CONDITIONS:,} times.")
    if selection.where_new and "deleted" in selection.only:
        raise ServiceError("Deleted rows have no new values, so `--where-new` cannot select them.")
    if selection.columns and "updated" not in selection.kinds:
        raise ServiceError("`--column` narrows updates. Add `--only updated`, or omit it.")


def _require_forward(order: RepairOrder, period: Period) -> None:
    """Refuse a period that ends before it starts. Only the user knows the order of two clones."""
    if period.start.backup and period.start.backup == period.end.backup:
        raise InvalidValue("until", "The period starts and ends with the same backup. Select a later one.")
    start, end = (state.backup.started_at if state.backup else state.at for state in period.states)
    entries = {backup.database_id for backup in period.backups}
    is_comparable = len(entries) == 1 if period.server is None else entries <= {order.database.id}
    if is_comparable and start and end and end <= start:
        raise InvalidValue("until", f"The period must end after it starts, but {period.end} is not later.")
