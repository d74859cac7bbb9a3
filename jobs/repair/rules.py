"""The rules about which sources, selections and policies go together. They need no connection."""

from __future__ import annotations

from jobs.errors import InvalidValue, ServiceError
from jobs.repair.from_backup.selection import FLAGS, MAX_CONDITIONS, RepairSelection
from jobs.repair.order import RepairOrder
from jobs.repair.source import OldState, Period, Source, Transactions


def require_valid(order: RepairOrder) -> None:
    """Raise `ServiceError` if the order is incomplete, contradicts itself or is too large."""
    source = order.source
    if isinstance(source, Transactions):
        reason = "A transaction is reverted as a whole. Leave out a table with `--keep-table`."
        _refuse_selection(order.selection, reason)
    else:
        _require_selection(order.selection, is_period=isinstance(source, Period))
    if order.policy.adjust_columns and not can_adjust(source):
        raise ServiceError("`--adjust-column` needs the mistake's difference, which only `--until` shows.")
    if isinstance(source, Period):
        _require_forward(order, source)


def can_adjust(source: Source) -> bool:
    """Return whether the source shows how much the mistake added to a counter."""
    return isinstance(source, Transactions | Period)


def require_same_rows(added: RepairSelection) -> None:
    """Refuse a selection that is given when a preview is applied."""
    _refuse_selection(added, "A preview is applied as a whole. For other rows, start another preview.")


def require_start(order: RepairOrder) -> OldState:
    """Return the order's source, or raise `InvalidValue` if it cannot be the start of a period."""
    if order.preview_id or not isinstance(order.source, OldState):
        raise InvalidValue("until", "`--until` is only for a repair from a backup, a time or a point.")
    return order.source


def _refuse_selection(selection: RepairSelection, reason: str) -> None:
    for name, flag in FLAGS.items():
        if getattr(selection, name):
            option = f"--{flag}"
            raise InvalidValue(name, f"`{option}` is only for a repair from a backup or a time. {reason}")


def _require_selection(selection: RepairSelection, *, is_period: bool) -> None:
    if not selection.tables:
        raise ServiceError("Select the tables to repair with `--table`.")
    for flag, conditions in (("--where", selection.where), ("--where-new", selection.where_new)):
        if len(conditions) > MAX_CONDITIONS:
            raise ServiceError(f"`{flag}` can be given at most {MAX_CONDITIONS:,} times.")
    if selection.only and not is_period:
        raise ServiceError("`--only` needs the end of a period. Add `--until`.")
    if selection.where_new and not (is_period or selection.columns):
        raise ServiceError("`--where-new` selects changed values. Add `--column` or `--until`.")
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
