"""The kinds of mistake. Each function commits one, and returns how to repair it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial

from jobs import services
from jobs.models import BackupJob
from jobs.pitr.recovery.latest import Moment
from jobs.repair.order import RepairOrder
from jobs.repair.source import State
from jobs.requests.repair import (
    RepairChoices,
    build_backup_repair,
    build_revert,
    build_time_repair,
    until_state,
    until_time,
)
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.pitr.sources import SHOP
from tests.jobs.repair.drawn import tables
from tests.jobs.repair.drawn.interleaving import Interleaving
from tests.jobs.repair.drawn.model import Change, period_changes
from tests.jobs.repair.drawn.statements import Statements
from tests.jobs.repair.drawn.tables import SCHEMA, VALUES
from tests.jobs.repair.drawn.writer import Writer
from tests.jobs.repair.streamed import Streamed

KINDS = ("deleted", "updated", "inserted")
DEFAULT_KINDS = ("deleted", "updated")
AUDIT_POSITION = "SELECT last_value FROM audit_uid_seq"
RESET_AUDIT = "DELETE FROM audit; SELECT setval('audit_uid_seq', 1)"


@dataclass(frozen=True)
class Mistake:
    """`changes` are what the model expects a repair to take back. `selection` has choices for `order`."""

    changes: list[Change]
    order: Callable[[RepairChoices], RepairOrder]
    selection: dict[str, list[str]] = field(default_factory=dict)


def one_transaction(shop: Streamed, writer: Writer, *, calm: bool, ending: str) -> Mistake:
    since = flushed_lsn(shop.source)
    committed = writer.transaction(calm=calm, ending=ending)
    return Mistake(committed.changes, _revert(shop, [committed.xid], since))


def several_transactions(shop: Streamed, writer: Writer) -> Mistake:
    since = flushed_lsn(shop.source)
    interleaving = Interleaving(writer, calm=writer.random.random() < 0.3)
    changes = interleaving.run()
    return Mistake(changes, _revert(shop, interleaving.xids, since))


def _revert(shop: Streamed, xids: list[int], since: int) -> Callable[[RepairChoices], RepairOrder]:
    ids = [str(shop.id_of(xid, since)) for xid in xids]
    return partial(build_revert, shop.server, shop.database, given=ids, by=shop.user)


def period_between_times(shop: Streamed, writer: Writer) -> Mistake:
    start = _now(writer)
    # A recovered sequence may be ahead, so the model could not tell whether it went back.
    changes, selection = _write_period(writer, may_reset=False)
    end = _now(writer)

    def order(choices: RepairChoices) -> RepairOrder:
        since = build_time_repair(
            shop.server, shop.database, choices,
            named=SHOP, source_database=SHOP, moment=Moment(start), by=shop.user, notify=print,
        )  # fmt: skip
        return until_time(since, shop.server, Moment(end), named=SHOP, by=shop.user, notify=print)

    return Mistake(changes, order, selection)


def period_after_dump(shop: Streamed, writer: Writer, *, until_now: bool) -> Mistake:
    start = _dump(shop)
    changes, selection = _write_period(writer, may_reset=True)
    until = State() if until_now else State(_dump(shop))

    def order(choices: RepairChoices) -> RepairOrder:
        return until_state(build_backup_repair(start, shop.database, choices), until)

    return Mistake(changes, order, selection)


def _write_period(writer: Writer, *, may_reset: bool) -> tuple[list[Change], dict[str, list[str]]]:
    """Commit some transactions and draw a selection. Return the selected changes with it."""
    random, session = writer.random, writer.session
    before, (first_position,) = tables.snapshot(session), session.execute(AUDIT_POSITION).fetchone()
    if may_reset and random.random() < 0.2:
        session.execute(RESET_AUDIT)
        writer.log.append(RESET_AUDIT)
    if random.random() < 0.3:
        _refill(writer, random.choice(list(VALUES)))
    for _ in range(random.randint(1, 2)):
        writer.transaction(calm=True)
    (position,) = session.execute(AUDIT_POSITION).fetchone()
    was_reset = position < first_position and any(int(row["uid"]) > position for row in before["audit"])

    names = list(SCHEMA) if random.random() < 0.5 else random.sample(list(SCHEMA), random.randint(2, 8))
    only = random.choice([[], list(KINDS), list(KINDS), random.sample(KINDS, random.randint(1, 2))])
    writer.log.append(f"-- the period of {names}, only {only}")
    schema = {name: SCHEMA[name] for name in names}
    changes = period_changes(schema, before, tables.snapshot(session), ["audit"] if was_reset else [])
    selected = [change for change in changes if change.kind in (only or DEFAULT_KINDS)]
    return selected, {"tables": list(map(tables.quote, names)), "only": only}


def _refill(writer: Writer, table: str) -> None:
    """Empty a table, and insert rows that may take the old keys."""
    statements = Statements(writer.random, tables.snapshot(writer.session))
    for statement in (statements.empty(table), *(statements.insert(table) for _ in range(4))):
        with writer.session.transaction():
            writer.write(writer.session, statement, lambda _: True)


def _now(writer: Writer) -> datetime:
    return writer.session.execute("SELECT clock_timestamp()").fetchone()[0]


def _dump(shop: Streamed) -> BackupJob:
    services.enqueue_backup(shop.database, {}, by=shop.user)
    backup = base_backups.start_queued().result()
    assert backup.status == "completed", backup.error
    return backup
