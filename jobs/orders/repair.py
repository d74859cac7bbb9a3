"""Build the order for a repair or its preview from what a user asked for."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from django.contrib.auth.models import User

from jobs.databases.conninfo import conninfo_for
from jobs.errors import Conflict, InvalidValue, ServiceError, as_invalid_value
from jobs.models import BackupJob, Database, PitrServer, RestoreJob
from jobs.models.history import PREVIEW, REPAIR
from jobs.orders.build import default_source_database
from jobs.pgtools.options import MAX_LIST_ITEMS, MAX_TEXT_CHARS
from jobs.pgtools.patterns import pattern_problem
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pitr import transactions
from jobs.pitr.older_servers import find_target
from jobs.pitr.recovery.latest import Moment
from jobs.pitr.recovery.times import format_time
from jobs.pitr.servers import require_superuser
from jobs.repair import stored
from jobs.repair.access import require_job_rights
from jobs.repair.backup.selection import Selection, name_argument, parse_where
from jobs.repair.order import RepairOrder, recorded_order, recorded_report
from jobs.restore.enqueue import describe_backup
from jobs.restore.rows.policy import Policy
from jobs.restore.target.names import MAX_NAME_BYTES
from jobs.util.text import join_names


@dataclass(frozen=True)
class RepairChoices:
    """The validated choices that all repairs share. `flags` has only the options that were given."""

    mode: str
    selection: Selection
    policy: Policy
    flags: Mapping[str, Any]
    keys: Sequence[str] = field(repr=False)


def read_repair_choices(
    *,
    preview: bool,
    tables: Sequence[str] = (),
    columns: Sequence[str] = (),
    where: Sequence[str] = (),
    skip_conflicts: bool = False,
    keep_tables: Sequence[str] = (),
    keep_columns: Sequence[str] = (),
    options: Mapping[str, Any] | None = None,
    keys: Sequence[str] = (),
) -> RepairChoices:
    """Validate a repair's choices without contacting a server. Raises `InvalidValue` or `InvalidFlags`.

    Each entry of `where` is COLUMN=VALUE, and `options` are among `jobs.repair.order.REPAIR_FIELDS`.
    """
    RestoreFlags.from_dict(options or {})
    with as_invalid_value("where", ServiceError):
        conditions = tuple(map(parse_where, where))
    selection = Selection(_names("tables", tables), _names("columns", columns), conditions)
    policy = Policy(skip_conflicts, _names("keep_tables", keep_tables), _names("keep_columns", keep_columns))
    return RepairChoices(PREVIEW if preview else REPAIR, selection, policy, options or {}, keys)


def build_backup_repair(backup: BackupJob, into: Database, choices: RepairChoices) -> RepairOrder:
    return _order(into, choices, describe_backup(backup), backup=backup)


def build_time_repair(
    server: PitrServer,
    into: Database,
    choices: RepairChoices,
    *,
    named: str,
    source_database: str | None,
    moment: Moment,
    by: User,
    notify: Callable[[str], None],
) -> RepairOrder:
    """Return the order to repair from `moment`. The arguments are those of `build_recovery`."""
    require_superuser(by)
    source = default_source_database(named, server, into, by) if source_database is None else source_database
    if not source.isprintable() or not 0 < len(source.encode()) <= MAX_NAME_BYTES:
        raise InvalidValue(
            "source_database", "`--source-database` must be the name of a PostgreSQL database."
        )
    server, _ = find_target(server, moment.at, None, notify)
    for warning in moment.warnings:
        notify(warning)
    name = f"{source}, {format_time(moment.at)}"
    return _order(into, choices, name, server=server, source_database=source, at=moment.at)


def build_revert(
    server: PitrServer, into: Database, choices: RepairChoices, transaction_id: str, *, by: User
) -> RepairOrder:
    """Return the order to revert a transaction. Finding a small one reads the stored WAL."""
    require_superuser(by)
    _refuse_selection(choices, "A transaction is reverted as a whole. Leave out a table with `--keep-table`.")
    with as_invalid_value("transaction", ServiceError):
        found = transactions.find_transaction(server, transaction_id, choices.keys)
    if advice := bring_back_options(found):
        raise InvalidValue(
            "transaction",
            f"The transaction {found.id} cannot be reverted, because it {found.summary}. Bring the columns "
            f"back with {join_names(advice)} instead.",
        )
    source = found.database_name or conninfo_for(into).dbname
    name = f"{source}, transaction of {format_time(found.time.replace(microsecond=0))}"
    tables = [(each.schema, each.table) for each in found.tables]
    order = _order(
        into, choices, name, server=server, source_database=source, at=found.time, changed_tables=tables
    )
    return replace(order, transaction=str(found.id), summary=found.summary, database_oid=found.database_oid)


def bring_back_options(transaction: transactions.Transaction) -> list[str]:
    """Return the options of a repair for each table that lost columns, in backticks, as typed in a shell."""
    at = shlex.quote(format_time(transaction.just_before))
    columns: dict[str, list[str]] = {}
    for each in transaction.dropped_columns:
        table = name_argument(*filter(None, (each.schema, each.table)))
        columns.setdefault(table, []).append(name_argument(each.column) if each.column else "NAME")
    return [
        f"`--at {at} --table {table} --column {' --column '.join(names)}`" for table, names in columns.items()
    ]


def build_apply(row: RestoreJob, choices: RepairChoices, *, by: User) -> RepairOrder:
    """Return the order that uses the stored rows of a preview, or of a repair that conflicts stopped.

    The choices are added to those of that job. Raises `ServiceError`.
    """
    require_job_rights(row, by)
    _refuse_selection(choices, "A preview is applied as a whole. For other rows, start another preview.")
    report = recorded_report(row.repair)
    if row.completed_at is None:
        raise Conflict(f"Job {row.id} has not finished. Wait for it, and check its counts.")
    if report is None or stored.available_until(row) is None:
        raise Conflict(
            f"Job {row.id} has no rows to apply. A preview or a repair with conflicts keeps them for less "
            "than a day. Start another preview."
        )
    order = recorded_order(row, stored.load_filter(row))
    policy = Policy(
        order.policy.skip_conflicts or choices.policy.skip_conflicts,
        tuple(dict.fromkeys(order.policy.keep_tables + choices.policy.keep_tables)),
        tuple(dict.fromkeys(order.policy.keep_columns + choices.policy.keep_columns)),
    )
    return replace(
        order,
        mode=choices.mode,
        policy=policy,
        flags={**order.flags, **choices.flags},
        keys=choices.keys,
        preview_id=order.preview_id or row.id,
        previewed=report,
    )


def _order(into: Database, choices: RepairChoices, source_name: str, **source: Any) -> RepairOrder:
    return RepairOrder(
        into,
        choices.mode,
        conninfo_for(into).dbname,
        source_name,
        selection=choices.selection,
        policy=choices.policy,
        flags=choices.flags,
        keys=choices.keys,
        **source,
    )


def _refuse_selection(choices: RepairChoices, reason: str) -> None:
    for name, flag in (("tables", "--table"), ("columns", "--column"), ("where", "--where")):
        if getattr(choices.selection, name):
            raise InvalidValue(name, f"`{flag}` is only for a repair from a backup or a time. {reason}")


def _names(name: str, given: Sequence[str]) -> tuple[str, ...]:
    """Return the table patterns or column names of the field `name`, without duplicates."""
    flag = f"--{name.removesuffix('s').replace('_', '-')}"
    if len(given) > MAX_LIST_ITEMS:
        raise InvalidValue(name, f"`{flag}` accepts at most {MAX_LIST_ITEMS} entries.")
    for text in given:
        if not text.isprintable() or not 0 < len(text) <= MAX_TEXT_CHARS:
            raise InvalidValue(
                name, f"`{flag}` takes 1 to {MAX_TEXT_CHARS} characters, without control codes."
            )
        if name.endswith("tables") and (problem := pattern_problem(text, 1)):
            raise InvalidValue(name, f"`{flag}`: {text!r} {problem}.")
    return tuple(dict.fromkeys(given))
