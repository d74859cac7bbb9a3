"""Build the order for a repair or its preview from what a user asked for."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from django.contrib.auth.models import User

from jobs.connections.conninfo import conninfo_for
from jobs.errors import Conflict, InvalidValue, NotFound, ServiceError, as_invalid_value
from jobs.kinds import PREVIEW, REPAIR
from jobs.models import BackupJob, Database, PitrServer, RestoreJob
from jobs.pitr import transactions
from jobs.pitr.older_servers import find_target
from jobs.pitr.recovery.latest import Moment
from jobs.pitr.servers import require_superuser
from jobs.pitr.transactions import TransactionId
from jobs.repair.checks import rules, selection_check
from jobs.repair.checks.permissions import require_job_rights
from jobs.repair.engine.model.report import KINDS, RepairReport
from jobs.repair.engine.model.row_list import MAX_LISTED_ROWS, TABLE_OR_ROW_ID, transactions_among
from jobs.repair.engine.planning.policy import CHOICES, Policy
from jobs.repair.engine.tables.column_mapping import MAPPING, MAPPING_FORM
from jobs.repair.engine.tables.column_names import QUALIFIED
from jobs.repair.orders.order import RepairOrder, recorded_order, recorded_report
from jobs.repair.orders.source import OldState, Period, Source, State, Transactions
from jobs.repair.previews import stored
from jobs.repair.selections.selection import FLAGS, SELECTION, Condition, RepairSelection, parse_where
from jobs.requests.build import default_source_database
from jobs.restore.enqueue import describe_backup
from jobs.target.names import MAX_NAME_BYTES
from jobs.times import format_time
from pgbr.invocation import command
from pgbr.postgres.dumpfiles.patterns import pattern_problem
from pgbr.postgres.options import MAX_LIST_ITEMS, MAX_TEXT_CHARS
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, join_names

MAX_TRANSACTIONS = 10_000
MAX_LEFT_OUT = MAX_TRANSACTIONS + MAX_LISTED_ROWS
OPTIONS = SELECTION | CHOICES
# A repair from clones takes these besides its tables.
CLONE_OPTIONS = ("only", "columns", "where", "where_new", "map_columns", "exact_values")


@dataclass(frozen=True)
class RepairChoices:
    """The validated choices that all repairs share. `policy` and `flags` have only the given options."""

    mode: str
    selection: RepairSelection
    policy: Mapping[str, Any]
    flags: Mapping[str, Any]
    keys: Sequence[str] = field(repr=False)


def read_repair_choices(
    *,
    preview: bool,
    tables: Sequence[str] = (),
    columns: Sequence[str] = (),
    where: Sequence[str] = (),
    where_new: Sequence[str] = (),
    only: Sequence[str] = (),
    exact_values: bool = False,
    options: Mapping[str, Any] | None = None,
    keys: Sequence[str] = (),
    **policy: bool | Sequence[str],
) -> RepairChoices:
    """Validate a repair's choices without contacting a server. Raises `InvalidValue` or `InvalidFlags`.

    `where` and `where_new` have conditions such as COLUMN=VALUE, and `options` are among
    `jobs.repair.orders.order.REPAIR_FIELDS`. `policy` has fields of `Policy`.
    """
    RestoreFlags.from_dict(options or {})
    if not set(only) <= set(KINDS):
        raise InvalidValue("only", f"`--only` accepts {join_names(KINDS)}.")
    selection = RepairSelection(
        _names("tables", tables),
        _names("columns", columns),
        _conditions("where", where),
        _conditions("where_new", where_new),
        tuple(kind for kind in KINDS if kind in only),
        exact_values,
    )
    if isinstance(left_out := policy.get("leave_out"), Sequence):
        policy["leave_out"] = _left_out_ids(left_out)
    for name, value in policy.items():
        if not CHOICES[name].is_switch and isinstance(value, Sequence) and name != "leave_out":
            _names(name, value)
    mode = (PREVIEW if preview else REPAIR).mode
    return RepairChoices(mode, selection, policy, options or {}, keys)


def build_backup_repair(backup: BackupJob, into: Database, choices: RepairChoices) -> RepairOrder:
    return _order(into, choices, OldState(name=describe_backup(backup), start=State(backup)))


def build_time_repair(
    server: PitrServer,
    into: Database,
    choices: RepairChoices,
    *,
    named: str,
    source_database: str | None,
    moment: Moment | None = None,
    before: str | None = None,
    by: User,
    notify: Callable[[str], None],
) -> RepairOrder:
    """Return the order to repair from `moment`, or from just `before` a recovery point with that ID.

    The arguments are those of `build_recovery`.
    """
    require_superuser(by)
    with as_invalid_value("before", NotFound):
        server, point = find_target(server, moment.at if moment else None, before, notify)
    if source_database is None and point is not None and point.database_name:
        source_database = point.database_name
    database_name = _source_database(server, named, source_database, by)
    if point is not None:
        name, start = f"just before {format_time(point.time)}", State(at=point.time, point=point)
    else:
        assert moment is not None  # noqa: S101  # The caller gives one of the two.
        name, start = format_time(moment.at), _state_at(moment, notify)
    source = OldState(
        name=f"{database_name}, {name}", server=server, database_name=database_name, start=start
    )
    return _order(into, choices, source)


def until_state(order: RepairOrder, end: State) -> RepairOrder:
    """Return the order as a period that ends now or with a backup."""
    return replace(order, source=rules.require_start(order).until(end))


def until_time(
    order: RepairOrder,
    server: PitrServer,
    moment: Moment,
    *,
    named: str,
    by: User,
    notify: Callable[[str], None],
) -> RepairOrder:
    """Return the order as a period that ends at a time on `server`."""
    source = rules.require_start(order)
    database_name = source.database_name or _source_database(server, named, None, by)
    source = replace(source, server=source.server or server, database_name=database_name)
    return replace(order, source=source.until(_state_at(moment, notify)))


def build_revert(
    server: PitrServer, into: Database, choices: RepairChoices, given: str | Sequence[str], *, by: User
) -> RepairOrder:
    """Return the order to revert transactions. Each text has one ID, or several that commas separate.

    Finding a small transaction reads the stored WAL, so only the first and the last are looked up.
    """
    require_superuser(by)
    with as_invalid_value("transaction", ServiceError):
        ids = parse_transactions([given] if isinstance(given, str) else given)
        ids, choices = _without_left_out(ids, choices)
        ends = [transactions.find_transaction(server, str(one), choices.keys) for one in _ends(ids)]
    first, last = ends[0], ends[-1]
    if first.database_oid != last.database_oid:
        raise InvalidValue("transaction", "The transactions are in several databases. Revert those of one.")
    database_name = first.database_name or conninfo_for(into).dbname
    started, ended = (format_time(one.time.replace(microsecond=0)) for one in (first, last))
    name, summary = f"{database_name}, transaction of {started}", first.summary
    if len(ids) > 1:
        name = f"{database_name}, {len(ids):,} transactions from {started} to {ended}"
        summary = f"{len(ids):,} transactions, the first of which {first.summary}"
    source = Transactions(
        name=name,
        server=server,
        database_name=database_name,
        ids=ids,
        first_commit_at=first.time,
        last_commit_at=last.time,
        summary=summary,
        database_oid=first.database_oid,
        changed_tables=list(dict.fromkeys((each.schema, each.table) for one in ends for each in one.tables)),
        dropped_columns=first.dropped_columns,
    )
    return _order(into, choices, source)


def _without_left_out(
    ids: list[TransactionId], choices: RepairChoices
) -> tuple[list[TransactionId], RepairChoices]:
    """Return the transactions to read, and the choices without the IDs of the others."""
    left_out = dict.fromkeys(choices.policy.get("leave_out", ()))
    remaining = [one for one in ids if str(one) not in left_out]
    if not remaining:
        raise ServiceError(rules.NOTHING_LEFT)
    given = set(map(str, ids))
    policy = {**choices.policy, "leave_out": [one for one in left_out if one not in given]}
    return remaining, replace(choices, policy=policy)


def parse_transactions(texts: Sequence[str]) -> list[TransactionId]:
    """Return the distinct IDs in the order of their commits. Raises `ServiceError`."""
    words = [word for text in texts for word in text.replace(",", " ").split()]
    if len(words) > MAX_TRANSACTIONS:
        raise ServiceError(
            f"One job reverts at most {MAX_TRANSACTIONS:,} transactions. Revert their period instead, with "
            "`--at` and `--until`."
        )
    ids = {TransactionId.parse(word) for word in words or [""]}
    return sorted(ids, key=lambda one: (one.commit_lsn, one.timeline, one.xid))


def bring_back_options(transaction: transactions.Transaction) -> list[str]:
    return selection_check.bring_back_options(transaction.dropped_columns, transaction.just_before)


def build_apply(
    row: RestoreJob, choices: RepairChoices, *, by: User, replaces_policy: bool = False
) -> RepairOrder:
    """Return the order that uses the stored rows of a preview, or of a repair that conflicts stopped.

    The selection narrows that of the job. Unless it `replaces_policy`, the policy is merged into the job's,
    so no default changes what was previewed. Raises `ServiceError`.
    """
    require_job_rights(row, by)
    report = recorded_report(row.repair_record.result)
    if row.completed_at is None:
        raise Conflict(f"Job {row.id} has not finished. Wait for it, and check its counts.")
    if report is None or stored.available_until(row) is None:
        raise Conflict(
            f"Job {row.id} has no rows to apply. A preview or a repair with conflicts keeps them for less "
            "than a day. Start another preview."
        )
    order = recorded_order(row, stored.load_filter(row))
    earlier, added = order.policy, Policy.from_dict(choices.policy)
    known = {group.id for group in (*report.groups, *report.parts)}
    if unknown := set(added.groups) - known - set(earlier.groups):
        raise InvalidValue("groups", f"`--group` names no group of job {row.id}: {format_names(unknown)}.")
    policy = added if replaces_policy else earlier.merged(choices.policy)
    order = replace(
        order,
        mode=choices.mode,
        policy=policy,
        flags={**order.flags, **choices.flags},
        keys=choices.keys,
        preview_id=order.preview_id or row.id,
        origin=stored.load_origin(row),
    )
    if not choices.selection.is_empty:
        order = replace(order, added_selections=(*order.added_selections, choices.selection))
    elif set(policy.leave_out) == set(earlier.leave_out):
        order = replace(order, previewed=_known_counts(report, earlier.groups, policy.groups))
    if isinstance(order.source, Transactions) and _needs_new_reading(row, policy, earlier):
        rules.require_valid(order)
        fresh = RepairChoices(
            order.mode, order.selection, _for_new_reading(row, policy), order.flags, order.keys
        )
        smaller = build_revert(
            order.source.server, order.database, fresh, row.repair_record.read_transactions, by=by
        )
        return replace(smaller, added_selections=order.added_selections, origin=order.origin)
    is_edit = policy != earlier and policy == replace(
        earlier, groups=policy.groups, leave_out=policy.leave_out
    )
    return replace(order, edited_id=row.id) if is_edit and order.is_preview else order


def _for_new_reading(row: RestoreJob, policy: Policy) -> dict[str, Any]:
    """Return the choices for a preview that does not read the transactions which are left out."""
    choices = policy.as_dict()
    if transactions_among(policy.leave_out) and (listed := stored.load_row_list(row)):
        choices["leave_out"] = listed.ids_after_reading_again(set(policy.leave_out))
    return choices


def _needs_new_reading(row: RestoreJob, policy: Policy, earlier: Policy) -> bool:
    """Return whether the stored changes give no exact result without the transactions that are left out."""
    left_out = set(transactions_among(policy.leave_out))
    if left_out and policy.discard_edits:  # That takes back all changes since the set's first commit.
        return True
    if left_out <= set(earlier.leave_out):
        return False
    listed = stored.load_row_list(row)
    return listed is None or not listed.separable


def build_with_referring(row: RestoreJob, keys: Sequence[str] = (), *, by: User) -> RepairOrder:
    """Return a preview like the job's that includes the tables which refer to its rows."""
    require_job_rights(row, by)
    order, report = recorded_order(row, stored.load_filter(row)), recorded_report(row.repair_record.result)
    selection = order.selection
    where = tuple(_bound_to(selection.tables, condition) for condition in selection.where)
    tables = tuple(dict.fromkeys([*selection.tables, *(report.referring if report else ())]))
    source = order.source
    if report and report.clearing:  # Only a period has the updates that cleared the references.
        if not isinstance(source, Period):
            source = rules.require_start(replace(order, preview_id=None)).until(State())
        selection = replace(
            selection, only=tuple(kind for kind in KINDS if kind in (*selection.kinds, "updated"))
        )
    return replace(
        order,
        mode=PREVIEW.mode,
        source=source,
        selection=replace(selection, tables=tables, where=where),
        policy=replace(order.policy, groups=(), leave_out=()),
        keys=keys,
        preview_id=None,
        added_selections=(),
    )


def build_with_transactions(row: RestoreJob, ids: str, keys: Sequence[str] = (), *, by: User) -> RepairOrder:
    """Return a preview of the job's transactions and of those with the comma-separated `ids`.

    It keeps the job's exclusions. It has no selection, because that would leave out the added tables.
    """
    require_job_rights(row, by)
    order = recorded_order(row)
    source = order.source
    if not isinstance(source, Transactions):
        raise ServiceError(f"Job {row.id} does not revert transactions.")
    added = set(map(str, parse_transactions([ids])))
    left_out = [one for one in order.policy.leave_out if one not in added]
    report = recorded_report(row.repair_record.result)
    parts = {part.id for part in report.parts} if report else set()
    if order.policy.groups and parts.issuperset(order.policy.groups):
        left_out += sorted(parts.difference(order.policy.groups))
    policy = _for_new_reading(row, replace(order.policy, groups=(), leave_out=tuple(left_out)))
    choices = RepairChoices(PREVIEW.mode, RepairSelection(()), policy, order.flags, keys)
    larger = build_revert(source.server, order.database, choices, [*map(str, source.ids), ids], by=by)
    return replace(larger, origin=stored.load_origin(row))


def _bound_to(tables: Sequence[str], condition: Condition) -> Condition:
    """Name the only table in a condition, so that it does not apply to a namesake in an added table."""
    if len(tables) > 1 or QUALIFIED.fullmatch(condition.column):
        return condition
    return parse_where(f"{tables[0]}.{condition.text.lstrip()}")


def _known_counts(
    report: RepairReport, previewed: Sequence[str], wanted: Sequence[str]
) -> RepairReport | None:
    """Return the counts of the `wanted` groups, if they follow from a preview of the `previewed` ones."""
    if set(wanted) == set(previewed):
        return report
    if wanted and set(wanted) <= {group.id for group in report.groups}:
        return report.of_groups(wanted)
    return None


def _order(into: Database, choices: RepairChoices, source: Source) -> RepairOrder:
    name, source = conninfo_for(into).dbname, rules.with_implied_end(source, choices.selection)
    policy = Policy.for_new_repair(choices.policy)
    return RepairOrder(
        into, choices.mode, name, source, choices.selection, policy, choices.flags, choices.keys
    )


def _state_at(moment: Moment, notify: Callable[[str], None]) -> State:
    for warning in moment.warnings:
        notify(warning)
    return State(at=moment.at)


def _ends(ids: list[TransactionId]) -> list[TransactionId]:
    return ids if len(ids) == 1 else [ids[0], ids[-1]]


def _source_database(server: PitrServer, named: str, given: str | None, by: User) -> str:
    source = default_source_database(named, server, by) if given is None else given
    if not source.isprintable() or not 0 < len(source.encode()) <= MAX_NAME_BYTES:
        raise InvalidValue(
            "source_database", "`--source-database` must be the name of a PostgreSQL database."
        )
    return source


def _conditions(name: str, given: Sequence[str]) -> tuple[Condition, ...]:
    with as_invalid_value(name, ServiceError):
        return tuple(parse_where(text, f"--{FLAGS[name]}") for text in given)


def _left_out_ids(given: Sequence[str]) -> list[str]:
    """Return the IDs in the form in which pgbr prints them. Commas or spaces may separate several."""
    words = " ".join(given).replace(",", " ").split()
    if len(words) > MAX_LEFT_OUT:
        raise InvalidValue("leave_out", f"`--leave-out` accepts at most {MAX_LEFT_OUT:,} IDs.")
    try:
        return [one if TABLE_OR_ROW_ID.fullmatch(one) else str(TransactionId.parse(one)) for one in words]
    except ServiceError:  # Its message would repeat the text, which may be a row's value.
        message = f"`--leave-out` takes the IDs that `{command('job rows')}` lists for a preview."
        raise InvalidValue("leave_out", message) from None


def _names(name: str, given: Sequence[str]) -> tuple[str, ...]:
    """Return the table patterns or column names of the field `name`, without duplicates."""
    flag = f"--{OPTIONS[name].flag}"
    if len(given) > MAX_LIST_ITEMS:
        raise InvalidValue(name, f"`{flag}` accepts at most {MAX_LIST_ITEMS} entries.")
    for text in given:
        if not text.isprintable() or not 0 < len(text) <= MAX_TEXT_CHARS:
            raise InvalidValue(
                name, f"`{flag}` takes 1 to {MAX_TEXT_CHARS} characters, without control codes."
            )
        if name == "map_columns" and not MAPPING.fullmatch(text):
            raise InvalidValue(name, MAPPING_FORM)
        if name.endswith("tables") and (problem := pattern_problem(text, 1)):
            raise InvalidValue(name, f"`{flag}`: {text!r} {problem}.")
    return tuple(dict.fromkeys(given))
