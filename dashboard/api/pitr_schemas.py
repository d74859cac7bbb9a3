"""The schemas of point-in-time recovery's settings and status."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import BaseModel, Field, create_model

from dashboard.api.restores import Finding
from dashboard.api.schemas import Id, RequestBody, Time
from dashboard.health.pitr_kinds import PITR_KINDS
from dashboard.resources.base import AcceptUnencrypted, declaration, fields_of
from dashboard.resources.pitr import PitrServerSettings
from jobs.pitr.setup import options


def _help(setting: str) -> str:
    return str(declaration(PitrServerSettings, setting)["description"])


_SETTINGS: dict[str, Any] = fields_of(options.SETTINGS)
_PlainSettings = create_model("PitrPlainSettings", __base__=RequestBody, **_SETTINGS)


class PitrChanges(_PlainSettings):  # type: ignore[misc,valid-type]
    """The settings of a server. For one that pgbr already knows, an omitted setting keeps its value."""

    recovery_settings: dict[str, str] = Field(
        {}, description=f"{_help('recovery_settings')} They replace all earlier ones."
    )
    storage: str | None = Field(None, description=_help("storage"))
    second_storage: str | None = Field(None, description=f"{_help('second_storage')} Null means none.")
    max_retained_bytes: int = Field(
        options.PitrSettings.max_retained_bytes, description=_help("max_retained_wal")
    )
    accept: AcceptUnencrypted = []


class PitrUpdate(PitrChanges):
    confirm: str | None = Field(None, description="The server's name. Lowering `keep_days` requires it.")
    delete_now: bool = Field(False, description="With `confirm`, skip the grace period.")


class PitrCheck(BaseModel):
    stops: bool = Field(description="Whether a finding prevents enabling it.")
    findings: list[Finding]


class RecoveryWindow(BaseModel):
    """A period in which every time can be recovered, including its bounds."""

    start: Time
    end: Time


class UnsafePeriod(BaseModel):
    """A period that only an unsafe incremental base backup reaches. Recoveries to it are refused."""

    start: Time
    end: Time
    reason: str


class SecondCopy(BaseModel):
    """The windows that the second storage has on its own, and the number of files that it lacks."""

    windows: list[RecoveryWindow]
    uncopied_base_backups: int
    uncopied_wal_files: int


class WalGap(BaseModel):
    detected_at: Time
    reason: str


class BaseBackup(BaseModel):
    id: Id
    time: Time
    size: int
    kind: Literal["full", "incremental"]
    parent: Id | None = Field(description="The base backup that an incremental builds on.")
    full_because: str | None = Field(description="Why a full one was taken instead of an incremental.")
    unsafe_because: str | None = Field(description="Why a recovery from it could return wrong rows.")


class PitrDrill(BaseModel):
    id: Id | None
    result: Literal["proven", "partly", "failed"]
    time: Time | None
    seconds: float | None


class PitrProblem(BaseModel):
    kind: str = Field(json_schema_extra={"enum": [kind.short_key for kind in PITR_KINDS]})
    level: Literal["warning", "failed"]
    title: str
    detail: str
    remedy: str
    since: Time | None


class PitrServer(BaseModel):
    """A server with point-in-time recovery, as `pitr_status --json` prints it. Sizes are in bytes."""

    id: Id
    name: str
    enabled: bool
    state: str = Field(description="starting, streaming, failing, stopped (no worker has it) or disabled.")
    error: str | None = Field(description="Why WAL is not being stored.")
    database: str | None = Field(description="The database whose connection settings reach the server.")
    storage: str
    second_storage: str | None
    second_copy: SecondCopy | None
    address: str | None
    source_host: str | None = Field(description="The host that is streamed, if the URL has several.")
    major: int | None
    slot: str | None = Field(description="The replication slot, while it may exist.")
    keep_days: int
    pending_deletions: list[str] = Field(description="What changed settings will delete, and when.")
    upload_seconds: int
    max_loss_seconds: int = Field(description="About how many seconds of commits the interval can lose.")
    max_daily_uploads: int = Field(description="The most uploads that it causes, besides full segments.")
    base_backup_cron: str
    incremental_cron: str
    drill_cron: str
    timezone: str
    allow_unlimited_wal: bool
    max_retained_bytes: int
    recovery_settings: dict[str, str] = Field(description="PostgreSQL settings for the temporary server.")
    windows: list[RecoveryWindow] = Field(description="Oldest first.")
    unsafe_periods: list[UnsafePeriod]
    older_servers: list[str] = Field(description="The servers that hold its earlier histories, newest first.")
    gaps: list[WalGap] = Field(description="The latest losses of WAL, newest first.")
    caught_up_at: Time | None = Field(description="When all WAL was last known to be stored.")
    lag_seconds: float | None
    lag_bytes: int | None
    retained_bytes: int | None = Field(description="The WAL that the slot keeps on the server.")
    base_backups: list[BaseBackup]
    wal_files: int
    wal_bytes: int
    stored_bytes: int
    next_base_backup_at: Time | None
    next_incremental_at: Time | None
    incrementals_skipped: str | None = Field(description="Why scheduled incrementals are skipped.")
    next_drill_at: Time | None
    drill: PitrDrill | None = Field(description="The last drill that ended.")
    tested: bool = Field(description="A drill has passed for the newest window and the current settings.")
    problems: list[PitrProblem]


class DisabledPitrServer(PitrServer):
    drop_slot_sql: str | None = Field(description="If pgbr could not drop the slot, run this on the server.")


class TableChanges(BaseModel):
    name: str = Field(description="`schema.table`. A partitioned table includes its partitions.")
    inserted: int
    updated: int
    deleted: int


class DroppedColumn(BaseModel):
    table: str
    column: str | None = Field(description="Null if it was dropped before pgbr could read its name.")
    at: Time = Field(description="The value for a repair's `at`: just before the drop.")


class RewrittenTable(BaseModel):
    table: str
    at: Time = Field(description="The value for a repair's `at`: just before the rewrite.")


class Transaction(BaseModel):
    """A committed transaction, as `list_transactions --json` prints it."""

    id: str = Field(description="The value for a repair's `transaction`.")
    time: Time
    database: str | None
    tables: list[TableChanges]
    exact: bool = Field(description="If false, it may have changed more rows and tables.")
    by_pgbr: bool = Field(description="It was a repair, a table restore or an Undo.")
    dropped_columns: list[DroppedColumn] = Field([], description="Present only if it dropped columns.")
    rewritten_tables: list[RewrittenTable] = Field(
        [], description="Present only if ALTER TABLE rewrote tables, as it does to change a column's type."
    )
    truncated_tables: list[str] = Field([], description="Only in a search, if it truncated tables.")


class TransactionRun(BaseModel):
    """Similar transactions, which a search returns only with `fold`."""

    ids: list[str] = Field(description="Oldest first.")
    first_time: Time
    last_time: Time
    database: str | None
    tables: list[TableChanges] = Field(description="The totals.")
    complete: bool = Field(description="If false, the run may have further transactions.")
    burst: bool = Field(description="It ran among slower writes of the same shape, and may include some.")


class FoundTransactions(BaseModel):
    items: list[Transaction | TransactionRun] = Field(description="The newest ones that match, newest first.")
    complete: bool = Field(description="If false, more than `limit` match.")
    notices: list[str] = Field(description="The period that was searched, and what may be missing.")


class RecoveryPoint(BaseModel):
    """A destructive statement's effect on one object, as `list_recovery_points --json` prints it."""

    id: str = Field(description="The value for a recovery's `before`.")
    time: Time
    kind: Literal["drop_table", "truncate", "drop_database"]
    object: str
    database: str | None
    schema_name: str | None = Field(alias="schema")
    table: str | None
    timeline: int
    lsn: str
    recoverable: bool = Field(description="Whether the moment before it is in a recovery window.")
