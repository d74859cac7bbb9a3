"""The schemas that several operations share."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field, WithJsonSchema, create_model

from dashboard.api.messages import in_api_terms
from jobs.kinds import BY_NAME
from jobs.repair.engine.model.nearby import Relation
from pgbr.postgres import options
from pgbr.postgres.dump.options import FIELDS as DUMP_FIELDS

# These are strings, so that a response has exactly the text that commands print.
Id = Annotated[str, WithJsonSchema({"type": "string", "format": "uuid"})]
Time = Annotated[str, WithJsonSchema({"type": "string", "format": "date-time"})]
JobQueue = Literal["backup", "restore", "migration"]
JobStatus = Literal["pending", "running", "completed", "failed", "cancelled"]
Accept = Annotated[list[str], Field(description="The names of the risks to go ahead with.")]


class RequestBody(BaseModel):
    """The base class of request bodies, which refuses unknown fields and converts no types."""

    model_config = ConfigDict(extra="forbid", strict=True)


class JobRecovery(BaseModel):
    """A point-in-time recovery's target and, once it has replayed the WAL, the point that it reached."""

    server_id: Id
    server: str
    source_database: str
    at: Time | None
    before: str | None = Field(description="The ID of the recovery point.")
    base_backup_id: Id | None
    timeline: int | None
    stop_lsn: str | None
    last_commit_at: Time | None = Field(description="The time of the last commit that was recovered.")
    unpacked: str | None = Field(None, description='Whether "part" or "all" of the base backup was unpacked.')


class RepairedTable(BaseModel):
    name: str
    inserted: int
    updated: int
    deleted: int
    unchanged: int = Field(description="Rows that already have their old state.")
    conflicts: int
    added_columns: list[str]
    merged: int = Field(0, description="Updated rows in which a value keeps a later edit of another part.")
    is_created: bool = Field(False, description="Whether the table was dropped, and is created again.")


class RepairConflict(BaseModel):
    table: str
    reason: str
    rows: int
    columns: list[str] = Field(description="The columns to keep in order to resolve it, if that would.")
    blocked: int = Field(0, description="How many of the rows only depend on one with another conflict.")


class RepairGroup(BaseModel):
    """The rows of a table with one kind of change. `rows` includes `conflicts` and `unchanged`."""

    id: str
    table: str
    kind: Literal["deleted", "updated", "inserted"]
    columns: list[str] = Field(description="The updated columns, or none for a table's rarest combinations.")
    rows: int
    conflicts: int
    unchanged: int


class RepairUntil(BaseModel):
    """The end of a period. Without a backup or a time, it is the live database."""

    backup_id: Id | None
    at: Time | None
    name: str


class UnselectedChanges(BaseModel):
    """Changes like those of the selected transactions, which others made at about the same time."""

    table: str
    kind: Literal["deleted", "updated", "inserted"]
    rows: int
    since: Time
    until: Time
    columns: list[str] = Field(description="The columns that the selected transactions updated.")


class NearbyTransactions(BaseModel):
    """A transaction that is not selected, or several that did the same."""

    transactions: list[str]
    time: Time
    summary: str
    tables: list[dict[str, str | int]] = Field(description="`name`, `inserted`, `updated` and `deleted`.")
    relation: Relation | None
    columns: list[str] = Field([], description="The columns that they updated, apart from bookkeeping.")
    is_alike: bool = Field(False, description="A selected transaction did the same.")


class RepairNearby(BaseModel):
    """The transactions within seconds of the selected ones. Only a preview lists them."""

    related: list[NearbyTransactions] = []
    others: list[NearbyTransactions] = Field(default=[], description="The nearest unrelated ones.")
    unlisted: int = 0
    complete: bool = Field(default=True, description="If false, there were too many to compare them all.")


class TableOutline(BaseModel):
    """A table's part in the mistake."""

    name: str
    pattern: str = Field(description="The text that selects it in options.")
    bookkeeping: list[str] = Field(description="The changed columns that only record a row's last change.")
    lead_kind: str = Field(description="The kind of change that the mistake was about, in one table.")
    parent_column: str = Field(description="The column that refers to the same table, if any.")
    deleted_at_once: int = Field(description="Rows, as of sessions, that were deleted within seconds.")
    prefix: str = Field("", description="The start of its name, if that only names an application.")
    is_log: bool = Field(False, description="Its name says that it records the changes of other tables.")


class RepairCounts(BaseModel):
    """The rows that are changed, without those that have conflicts."""

    tables: list[RepairedTable]
    conflicts: list[RepairConflict]
    blocked_seconds: float = Field(description="How long the tables were locked, or 0 if only rows were.")
    groups: list[RepairGroup] = Field([], description="Only a preview has them.")
    counters: list[str] = Field([], description="The numeric columns in conflict, which could be adjusted.")
    parts: list[RepairGroup] = Field([], description="Like `groups`, but with one entry for each column.")
    left_out: list[str] = Field([], description="The tables with changes that are not selected.")
    referring: list[str] = Field([], description="Other tables that refer to the returning rows.")
    sequence_statements: list[str] = Field([], description="SQL that keeps new rows from taking old keys.")
    skipped_kept: int = Field(0, description="How many of the rows with conflicts can be downloaded.")
    edited_columns: dict[str, list[str]] = Field({}, description="By table, the columns for `discard_edits`.")
    unselected: list[UnselectedChanges] = []
    nearby: RepairNearby = RepairNearby()
    change_times: dict[str, list[str]] = Field({}, description="By table, columns to pass as `keep_columns`.")
    needed: list[str] = Field([], description="Tables with conflicts in rows that others may depend on.")
    doubted: list[str] = Field([], description="Tables with conflicts, in which keys may have been reused.")
    dependent: list[str] = Field([], description="Tables whose rows to delete may belong to skipped rows.")
    outline: list[TableOutline] = Field([], description="The tables, with parents before their children.")
    partly_mergeable: dict[str, list[str]] = Field(
        {}, description="By table, columns in which `keep_columns` keeps only the JSON keys that conflict."
    )
    clearing: list[str] = Field([], description="The `referring` tables in which a delete sets NULL.")
    audit_rows: dict[str, int] = Field({}, description="By table, the inserted rows that log the mistake.")


class JobRisk(BaseModel):
    """A harm that a job found. It stops the job or leaves it unfinished."""

    name: str
    effect: Literal["stops", "unfinished"]
    message: str
    objects: list[str] = Field(description="The tables or roles concerned.")
    count: int
    remedy: str
    accepted: bool


class UndoCounts(RepairCounts):
    warnings: list[str]
    risks: list[JobRisk] = []


class RepairSelection(BaseModel):
    tables: list[str]
    columns: list[str]
    only: list[str] = []
    where_columns: list[str]
    where_new_columns: list[str] = []
    exact_values: bool = False


class JobRepair(RepairSelection):
    """The request for a repair or its preview and, once it has ended, its counts. It has no row values."""

    preview: bool
    transaction: str | None = Field(description="The transaction, if there is exactly one.")
    transactions: list[str] = []
    summary: str | None = Field(description="What the transaction did.")
    database_oid: int | None = Field(description="The OID of the transaction's database.")
    backup_id: Id | None
    at: Time | None = Field(description="The time of the old rows, or that of the transaction's commit.")
    until: RepairUntil | None = None
    period: list[Time | None] = Field(
        [], description="The times between which the changes may have been made."
    )
    added_selections: list[RepairSelection] = Field([], description="Those that were given with a preview.")
    replay: bool = Field(False, description="The request asked for a replay.")
    replay_notice: str | None = Field(
        None, description="Why this job replays transactions, and at what cost."
    )
    key_check_notice: str | None = Field(
        None, description="Why this job recovers tables to check for reused keys, and at what cost."
    )
    trust_keys: bool = False
    keep_bookkeeping: bool = False
    merge_values: bool = False
    keep_audit_rows: bool = False
    allow_overlaps: bool = False
    allow_duplicates: bool = False
    skip_conflicts: bool
    keep_tables: list[str]
    keep_columns: list[str]
    discard_edits: list[str] = []
    adjust_columns: list[str] = []
    map_columns: list[str] = []
    groups: list[str] = []
    leave_out: list[str] = Field([], description="The IDs of what is not reverted, including transactions.")
    edited_id: Id | None = Field(None, description="The preview of which this one changes the selection.")
    preview_id: Id | None = Field(description="The preview whose rows the job uses.")
    result: RepairCounts | None
    stopped_by_conflicts: bool = Field(description="The repair failed, and `result` was not applied.")
    undo: UndoCounts | None = Field(description="The counts of the last undo or redo.")


class SourceWrites(BaseModel):
    """Whether a migration's source was written to after the copy began."""

    state: Literal["written", "unchanged", "unknown"]
    tables: list[str] = Field(description="The tables that are known to have changed.")
    message: str


class Job(BaseModel):
    """A job, as commands print it with `--json`."""

    id: Id
    queue: JobQueue
    kind: Annotated[str, WithJsonSchema({"type": "string", "enum": list(BY_NAME)})]
    status: JobStatus
    database: str = Field(description="The database's name in pgbr. For a migration, this is the target.")
    target_database: str | None = Field(description="The database that a restore or migration writes to.")
    size: int | None = Field(description="The backup's size in bytes.")
    sha256: str | None
    storage_key: str | None
    error: str | None = Field(description="Why the job failed or, if it is pending, why it is waiting.")
    created_at: Time
    started_at: Time | None
    completed_at: Time | None
    failed_statements: int
    unfinished: bool = Field(description="The job completed, but `risks` or failed statements are left.")
    risks: list[JobRisk]
    proof: str | None = Field(description="The result of a drill: proven, partly or failed.")
    scope: str | None = Field(
        description="For a backup: full, schema_only, data_only, selected or base_backup."
    )
    selection: list[str]
    omissions: list[str]
    warnings: list[str]
    label: str
    pinned: bool
    expires_at: Time | None = Field(description="When a completed backup moves to the trash, unless pinned.")
    expired_at: Time | None = Field(description="Since when only the record of a backup job remains.")
    kept_name: str | None = Field(description="The database or saved rows that are kept for undo or redo.")
    undone_at: Time | None = Field(description="When a restore or migration was undone. Redo clears it.")
    recovery: JobRecovery | None
    repair: JobRepair | None
    source_writes: SourceWrites | None
    switched_at: Time | None = Field(description="When the job's source was switched over to its target.")


def options_schema(name: str, fields: Iterable[options.Field]) -> type[RequestBody]:
    """Return the schema of dump or restore options. It checks only names: the service validates the values.

    `model_dump(exclude_unset=True)` gives the flags.
    """
    declared: dict[str, Any] = {
        field.name: (Annotated[Any, WithJsonSchema(_json_schema(field))], Field(default_factory=lambda: None))
        for field in fields
    }
    return create_model(name, __base__=RequestBody, **declared)


def _json_schema(field: options.Field) -> dict[str, Any]:
    number = {"type": "integer", "minimum": field.low, "maximum": field.high}
    choice = {"type": "string", "enum": list(field.choices)}
    kinds: dict[str, dict[str, Any]] = {
        "switch": {"type": "boolean"},
        "either": {"type": ["boolean", "null"]},
        "number": {"anyOf": [number, {"const": options.AUTO}]} if field.auto else number,
        "choice": choice,
        "sections": {"type": "array", "items": choice},
        "patterns": {"type": "array", "items": {"type": "string"}, "maxItems": options.MAX_LIST_ITEMS},
    }
    schema = kinds.get(field.kind, {"type": "string", "maxLength": options.MAX_TEXT_CHARS})
    return schema | {"description": in_api_terms(field.help or field.label)}


DumpOptions = options_schema("DumpOptions", DUMP_FIELDS)
