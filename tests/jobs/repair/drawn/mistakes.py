"""The kinds of mistake. Each function commits one, and returns how to repair it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from jobs import services
from jobs.models import BackupJob
from jobs.pitr.recovery.latest import Moment
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import State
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
from tests.jobs.repair.drawn.sources import Commits, States
from tests.jobs.repair.drawn.statements import TRUNCATE, Statements
from tests.jobs.repair.drawn.tables import MEMBER_TABLES, SERIALS, VALUES
from tests.jobs.repair.drawn.writer import Writer
from tests.jobs.repair.streamed import Streamed

RESET_AUDIT = "DELETE FROM audit; SELECT setval('audit_uid_seq', 1)"


@dataclass(frozen=True)
class Mistake:
    """`source` is what the model knows about it."""

    source: Commits | States
    order: Callable[[RepairChoices], RepairOrder]


def one_transaction(shop: Streamed, writer: Writer, *, calm: bool, ending: str) -> Mistake:
    since = flushed_lsn(shop.source)
    committed = writer.transaction(calm=calm, ending=ending)
    restarted = ["members"] if "RESTART" in ending else []
    reset = MEMBER_TABLES if TRUNCATE in ending else restarted
    return Mistake(Commits(committed.changes, reset, restarted), _revert(shop, [committed.xid], since))


def several_transactions(shop: Streamed, writer: Writer) -> Mistake:
    since = flushed_lsn(shop.source)
    interleaving = Interleaving(writer, calm=writer.random.random() < 0.3)
    changes = interleaving.run()
    return Mistake(Commits(changes), _revert(shop, interleaving.xids, since))


def _revert(shop: Streamed, xids: list[int], since: int) -> Callable[[RepairChoices], RepairOrder]:
    ids = [str(shop.id_of(xid, since)) for xid in xids]
    return partial(build_revert, shop.server, shop.database, given=ids, by=shop.user)


def after_time(shop: Streamed, writer: Writer, reimport: str, *, is_period: bool) -> Mistake:
    """A `reimport` must truncate. A recovered sequence may be ahead, so it does not show a restart."""
    start, before = _now(writer), tables.snapshot(writer.session)
    _write_period(writer, reimport)
    end, after = _now(writer), tables.snapshot(writer.session)

    def order(choices: RepairChoices) -> RepairOrder:
        since = build_time_repair(
            shop.server, shop.database, choices,
            named=SHOP, source_database=SHOP, moment=Moment(start), by=shop.user, notify=print,
        )  # fmt: skip
        if not is_period:
            return since
        return until_time(since, shop.server, Moment(end), named=SHOP, by=shop.user, notify=print)

    return Mistake(States(before, after, MEMBER_TABLES if reimport else (), is_period), order)


def after_dump(shop: Streamed, writer: Writer, reimport: str, *, is_period: bool, until_now: bool) -> Mistake:
    """No WAL is stored, so only the sequences show that a table was reset."""
    start, before = dump(shop), tables.snapshot(writer.session)
    if writer.random.random() < 0.2:
        writer.execute(RESET_AUDIT)
    _write_period(writer, reimport)
    until = State() if until_now else State(dump(shop))
    reset = []
    for table, next_key in tables.next_keys(writer.session).items():
        if any(int(row[SERIALS[table]]) >= next_key for row in before[table]):
            reset.append(table)

    def order(choices: RepairChoices) -> RepairOrder:
        since = build_backup_repair(start, shop.database, choices)
        return until_state(since, until) if is_period else since

    return Mistake(States(before, tables.snapshot(writer.session), reset, is_period), order)


def _write_period(writer: Writer, reimport: str) -> None:
    if reimport:
        writer.execute(reimport)
    if writer.random.random() < 0.3:
        _refill(writer, writer.random.choice(list(VALUES)))
    for _ in range(writer.random.randint(1, 2)):
        writer.transaction(calm=True)


def _refill(writer: Writer, table: str) -> None:
    """Empty a table, and insert rows that may take the old keys."""
    statements = Statements(writer.random, tables.snapshot(writer.session))
    for statement in (statements.empty(table), *(statements.insert(table) for _ in range(4))):
        with writer.session.transaction():
            writer.write(writer.session, statement, lambda _: True)


def _now(writer: Writer) -> datetime:
    return writer.session.execute("SELECT clock_timestamp()").fetchone()[0]


def dump(shop: Streamed) -> BackupJob:
    services.enqueue_backup(shop.database, {}, by=shop.user)
    backup = base_backups.start_queued().result()
    assert backup.status == "completed", backup.error
    return backup
