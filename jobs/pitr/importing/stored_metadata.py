"""Validation of `server.json`, WAL manifests and history files, which others may have written.

Every function raises `InvalidManifest`, whose message gives the reason as a clause.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from jobs.catalog.importing.manifest_record import MAX_NAME_LENGTH, SHA256_PATTERN, InvalidManifest
from jobs.metadata.sql import sanitize_text
from jobs.models.pitr import LargeTransaction, PitrServer, PointKind, RecoveryPoint, WalFile
from jobs.pitr.transactions.summary import DroppedColumn, TableCounts, Transaction, TransactionId
from jobs.pitr.wal.layout import FORMAT_VERSION
from jobs.pitr.wal.wal_files import segment_bytes_of
from jobs.pitr.wal.wal_manifest import MAX_COMMIT_MINUTES
from pgbr.postgres.wal.indexer import minute_of
from pgbr.postgres.wal.lsn import parse_history, parse_lsn, segment_start
from pgbr.storage.object_names import ENCRYPTED_SUFFIX

MAX_INTEGER, MAX_OID, MAX_LSN = 2**31 - 1, 2**32 - 1, 2**63 - 1
MAX_ROWS = 10**13  # The sum of a manifest's counts fits a bigint.
MAX_KEEP_DAYS = 36500
SEGMENT_SIZES = [2**power for power in range(20, 31)]  # those that initdb accepts
MAX_TEXT_LENGTH = 1000
MAX_HISTORY_BYTES = 2**20
MALFORMED = (ValueError, KeyError, TypeError, OverflowError)


def parse_description(content: Mapping[str, Any]) -> dict[str, Any]:
    """Return the columns of a `PitrServer` from its `server.json`."""
    _require_format(content.get("format"), "server.json")
    try:
        if content["segment_bytes"] not in SEGMENT_SIZES:
            raise ValueError("not a segment size")
        name = _text(content["name"]).strip()
        if not name or len(name) > MAX_NAME_LENGTH or not name.isprintable():
            raise ValueError("not a name")
        return {
            "name": name,
            "address": _text(content["address"]),
            "system_identifier": _matching(r"-?[0-9]{1,19}|[0-9]{20}", content["system_identifier"]),
            "major": _integer(content["major"], 10, 999),
            "segment_bytes": int(content["segment_bytes"]),
            "keep_days": _integer(content["keep_days"], 1, MAX_KEEP_DAYS),
            "slot_name": _matching(r"[a-z0-9_]{1,63}", content["slot_name"]),
        }
    except MALFORMED:
        raise InvalidManifest("its server.json is invalid") from None


def parse_wal_manifest(
    server: PitrServer, content: Mapping[str, Any], key: str, size: int
) -> tuple[WalFile, list[RecoveryPoint]]:
    """Return the unsaved rows of the WAL file that has this `key` and `size`."""
    _require_format(content.get("format_version"), "manifest")
    if content.get("system_identifier") != server.system_identifier:
        raise InvalidManifest("it is the WAL of another server")
    try:
        written, recorded = (
            _text(content["artifact"]["key"]),
            _integer(content["artifact"]["size"], 1, MAX_LSN),
        )
        file = _wal_file(server, content, key, size)
        file.commit_minutes = _commit_minutes(file, content.get("commit_minutes"))
        points = [_point(server, each) for each in content["points"]]
    except MALFORMED:
        raise InvalidManifest("its manifest is invalid") from None
    if written.rsplit("/", 1)[-1] != key.rsplit("/", 1)[-1]:
        raise InvalidManifest("its manifest describes a different file")
    if recorded != size:
        raise InvalidManifest(f"it has {size} bytes, but its manifest specifies {recorded}")
    return file, points


def parse_transactions(server: PitrServer, content: Mapping[str, Any]) -> list[LargeTransaction]:
    """Return the unsaved large transactions of a WAL manifest. Bad ones cost no WAL, so they are ignored."""
    try:
        return [_transaction(each).to_row(server) for each in content.get("transactions", ())]
    except MALFORMED:
        return []


def parse_stored_history(name: str, content: bytes) -> tuple[int, str]:
    """Return the timeline and the text of the history file with this name."""
    text = sanitize_text(content.decode(errors="replace"))
    try:
        timeline = _integer(int(_matching(r"[0-9A-F]{8}\.history", name)[:8], 16), 2, MAX_INTEGER)
        last_ancestor, last_end = 0, 0
        for ancestor, end in parse_history(text):
            last_ancestor = _integer(ancestor, last_ancestor + 1, timeline - 1)
            last_end = _integer(end, last_end, MAX_LSN)
        # A file with only a comment is what pgbr advises for a server that has lost its own.
        if not text.strip() or len(content) > MAX_HISTORY_BYTES:
            raise ValueError("empty or too large")
    except (*MALFORMED, IndexError):
        raise InvalidManifest("it is not a valid timeline history file") from None
    return timeline, text


def _wal_file(server: PitrServer, content: Mapping[str, Any], key: str, size: int) -> WalFile:
    start, segment_bytes = _lsn(content["start_lsn"]), segment_bytes_of(server)
    end = _integer(_lsn(content["end_lsn"]), start + 1, segment_start(start, segment_bytes) + segment_bytes)
    recipients = [_matching(r"age1[0-9a-z]+", each) for each in content["sealed"] or ()]
    if bool(recipients) != key.endswith(ENCRYPTED_SUFFIX):
        raise ValueError("the recipients contradict the name")
    times = ("first_commit_at", "last_commit_at", "complete_until")
    return WalFile(
        server=server,
        timeline=_integer(content["timeline"], 1, MAX_INTEGER),
        start_lsn=start,
        end_lsn=end,
        records_end_lsn=_lsn(content["records_end_lsn"]),
        storage_key=key,
        size=size,
        sha256=_matching(SHA256_PATTERN.pattern, content["artifact"]["sha256"]),
        recipients=recipients,
        commits=_integer(content["commits"], 0, MAX_INTEGER),
        **{name: None if content[name] is None else _time(content[name]) for name in times},
    )


def _commit_minutes(file: WalFile, minutes: object) -> dict[str, int] | None:
    """Return the counts if they agree with the file. Only the chart needs them, so bad ones cost no WAL."""
    if not isinstance(minutes, dict) or len(minutes) > MAX_COMMIT_MINUTES:
        return None
    if file.first_commit_at is None or file.last_commit_at is None:
        return None
    first, last = int(minute_of(file.first_commit_at)), int(minute_of(file.last_commit_at))
    try:
        for minute, count in minutes.items():
            _integer(int(_matching(r"[1-9][0-9]{0,9}", minute)), first, last)
            _integer(count, 1, MAX_INTEGER)
    except MALFORMED:
        return None
    return minutes if sum(minutes.values()) == file.commits else None


def _point(server: PitrServer, content: Mapping[str, Any]) -> RecoveryPoint:
    return RecoveryPoint(
        server=server,
        kind=PointKind(content["kind"]),
        time=_time(content["time"]),
        timeline=_integer(content["timeline"], 1, MAX_INTEGER),
        stop_lsn=_lsn(content["stop_lsn"]),
        database_oid=_integer(content["database_oid"], 0, MAX_OID),
        relation_oid=_integer(content["relation_oid"], 0, MAX_OID),
        database_name=_text(content["database"]),
        schema_name=_text(content["schema"]),
        table_name=_text(content["table"]),
    )


def _transaction(content: Mapping[str, Any]) -> Transaction:
    timeline, xid = _integer(content["timeline"], 1, MAX_INTEGER), _integer(content["xid"], 0, MAX_OID)
    tables = (
        TableCounts(
            _text(each["schema"]),
            _text(each["table"]),
            most=each["most"] is True,
            **{verb: _integer(each[verb], 0, MAX_ROWS) for verb in ("inserted", "updated", "deleted")},
        )
        for each in content["tables"]
    )
    columns = (
        DroppedColumn(_text(each["schema"]), _text(each["table"]), _text(each["column"]))
        for each in content["dropped_columns"]
    )
    return Transaction(
        TransactionId(timeline, _lsn(content["commit_lsn"]), xid),
        _time(content["time"]),
        _integer(content["database_oid"], 0, MAX_OID),
        _text(content["database"]),
        tuple(tables),
        tuple(columns),
        content["exact"] is True,
        content["by_pgbr"] is True,
    )


def _require_format(version: object, noun: str) -> None:
    if version != FORMAT_VERSION:
        raise InvalidManifest(
            f"its {noun} has format version {version!r:.20}, but this version of pgbr reads only "
            f"{FORMAT_VERSION}; upgrade pgbr"
        )


def _integer(value: object, lowest: int, highest: int) -> int:
    if type(value) is not int or not lowest <= value <= highest:
        raise ValueError("out of range")
    return value


def _text(value: object) -> str:
    if not isinstance(value, str) or len(value) > MAX_TEXT_LENGTH:
        raise ValueError("not text")
    return sanitize_text(value)


def _matching(pattern: str, value: object) -> str:
    if not re.fullmatch(pattern, text := _text(value)):
        raise ValueError("malformed")
    return text


def _lsn(value: object) -> int:
    return _integer(parse_lsn(_text(value)), 0, MAX_LSN)


def _time(value: object) -> datetime:
    moment = datetime.fromisoformat(_text(value))
    if moment.tzinfo is None or not 2000 <= moment.year < 9000:  # Far years overflow in other time zones.
        raise ValueError("no time zone, or out of range")
    return moment.astimezone(UTC)
