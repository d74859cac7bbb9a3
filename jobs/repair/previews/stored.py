"""The row values that a repair, its preview or a row history keeps in the metadata database.

A job's parts expire together: the values of its filter, its samples, its groups' common values, its notes,
its nearby transactions' values, the row that it was started from, its skipped rows, its list of rows, and
the directory of its changes. Each is split into compressed and encrypted chunks.
"""

from __future__ import annotations

import json
import zlib
from base64 import b64decode, b64encode
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, replace
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any
from uuid import UUID

from django.conf import settings
from django.db.models import QuerySet
from django.db.models.functions import Now

from jobs.access.secrets import decrypt, encrypt
from jobs.errors import Conflict
from jobs.models import RepairChunk, RestoreJob
from jobs.models.history import BaseSafety
from jobs.pitr.base_backup.suspect_jobs import assess
from jobs.queue.finish import lock_claim
from jobs.queue.job import Job
from jobs.repair.engine.explaining.skipped import as_csv
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.headline import Origin
from jobs.repair.engine.model.nearby import NearbyValues
from jobs.repair.engine.model.report import CommonValue, RepairReport
from jobs.repair.engine.model.row_list import RowList
from jobs.repair.engine.model.samples import Blocker, Sample
from jobs.repair.engine.repeats import same_repairs
from jobs.repair.orders.order import RepairOrder
from jobs.repair.selections.selection import Filter, RepairSelection, parse_where
from jobs.runtime.control import JobControl
from pgbr import __version__

LIFETIME = timedelta(hours=23)  # Upkeep has an hour left to delete them within a day.
CHUNK_BYTES = 256 << 10
CHUNKS_PER_QUERY = 16
MAX_STORED_BYTES = 256 << 20  # of one job's encrypted changes
FILTER, SAMPLES, COMMON_VALUES = "filter", "samples", "common values"
NOTES, SKIPPED = "notes", "skipped"
NEARBY = "nearby"
BLOCKERS = "blockers"
ORIGIN = "origin"
ROW_LIST = "row list"
FILES = "files"  # The number of chunks of each file of the changes. It is written last.
FILE_PREFIX = "file "
RELEASE = "release"  # The version of pgbr that stored the changes. No other version applies them.


def put_filter(job_id: UUID, order: RepairOrder) -> None:
    """Store the order's conditions as they were typed."""
    if order.pending_selections or order.selection.where or order.selection.where_new:
        selections = [_typed_conditions(one) for one in (order.selection, *order.added_selections)]
        _put(job_id, FILTER, 0, _encode_json({"selections": selections}))


def load_filter(row: RestoreJob) -> Filter:
    """Return the job's conditions. Raise `Conflict` if they have expired."""
    texts, selections = load_document(row.id, FILTER), row.repair_record.selections
    if texts is None and any(one.get("where_columns") or one.get("where_new_columns") for one in selections):
        raise Conflict(f"The `--where` values of job {row.id} were deleted after a day. Start a new repair.")
    if texts is None:
        return Filter()
    if isinstance(texts, list):  # 1.1.0 stored pairs of a column and its value.
        return Filter(tuple(parse_where(f"{column}={value}") for column, value in texts))
    first, *added = map(_parse_conditions, texts.get("selections", [texts]))
    return replace(first, added=tuple(added))


def _typed_conditions(selection: RepairSelection) -> dict[str, list[str]]:
    return {
        "where": [condition.text for condition in selection.where],
        "where_new": [condition.text for condition in selection.where_new],
    }


def _parse_conditions(texts: dict[str, list[str]]) -> Filter:
    return Filter(tuple(map(parse_where, texts["where"])), tuple(map(parse_where, texts["where_new"])))


def put_values(job_id: UUID, report: RepairReport) -> None:
    """Store the row values in a job's report."""
    put_samples(job_id, report.samples, report.common_values)
    if report.notes:
        _put(job_id, NOTES, 0, _encode_json(report.notes))
    if report.nearby_values:
        _put(job_id, NEARBY, 0, _encode_json([asdict(one) for one in report.nearby_values]))
    if report.blockers:
        _put(job_id, BLOCKERS, 0, _encode_json([one.as_dict() for one in report.blockers]))
    if report.skipped_kept:
        _put(job_id, SKIPPED, 0, _encode(as_csv(report.skipped)))
    if report.row_list:
        put_document(job_id, ROW_LIST, report.row_list.as_dict())


def load_row_list(row: RestoreJob) -> RowList | None:
    """Return a preview's list of rows, or None. Show it only through `checks.permissions.view_row_list`."""
    values = load_document(row.id, ROW_LIST)
    return RowList.from_dict(values) if values else None


def put_samples(job_id: UUID, samples: list[Sample], common_values: Sequence[CommonValue] = ()) -> None:
    _put(job_id, SAMPLES, 0, _encode_json([asdict(sample) for sample in samples]))
    if common_values:
        _put(job_id, COMMON_VALUES, 0, _encode_json([asdict(value) for value in common_values]))


def put_origin(job_id: UUID, origin: Origin) -> None:
    _put(job_id, ORIGIN, 0, _encode_json(asdict(origin)))


def load_origin(row: RestoreJob) -> Origin | None:
    values = load_document(row.id, ORIGIN)
    return Origin(**values) if values else None


def load_nearby_values(row: RestoreJob) -> list[NearbyValues]:
    return [NearbyValues(**one) for one in load_document(row.id, NEARBY) or ()]


def load_blockers(row: RestoreJob) -> list[Blocker]:
    return list(map(Blocker.from_dict, load_document(row.id, BLOCKERS) or ()))


def load_notes(row: RestoreJob) -> list[str]:
    return load_document(row.id, NOTES) or []


def load_skipped(row: RestoreJob) -> bytes | None:
    """Return the job's rows with conflicts as CSV. They are as confidential as its samples."""
    return _load(row.id, SKIPPED)


def load_common_values(row: RestoreJob) -> list[CommonValue]:
    """Return the most common values of the job's groups. They are as confidential as its samples."""
    return [CommonValue(**value) for value in load_document(row.id, COMMON_VALUES) or ()]


def load_samples(row: RestoreJob) -> list[Sample] | None:
    """Return the job's samples, or None. Show them only through `checks.permissions.view_rows`."""
    samples = load_document(row.id, SAMPLES)
    return None if samples is None else list(map(Sample.from_dict, samples))


def available_until(row: RestoreJob, part: str = SAMPLES) -> datetime | None:
    """Return until when a part of the job can be viewed, or None if it lacks that part."""
    return _unexpired().filter(job=row, part=part).values_list("expires_at", flat=True).first()


def put_document(job_id: UUID, part: str, value: object) -> None:
    """Store JSON of any size as a new part. Call this in a transaction, so that nobody reads half of it."""
    data = json.dumps(value).encode()
    for number, start in enumerate(range(0, len(data), CHUNK_BYTES)):
        _put(job_id, part, number, _encode(data[start : start + CHUNK_BYTES]))


def delete_document(job_id: UUID, part: str) -> None:
    RepairChunk.objects.filter(job_id=job_id, part=part).delete()


def load_document(job_id: UUID, part: str) -> Any:
    """Return a part's JSON, or None if it is missing or has expired."""
    chunks = _unexpired().filter(job_id=job_id, part=part).order_by("number")
    data = b"".join(map(_decode, chunks))
    return json.loads(data) if data else None


def save_changes(job: Job, changes: Changes, control: JobControl) -> bool:
    """Store the changes. Return False, and store nothing, if they exceed `MAX_STORED_BYTES`."""
    as_worker(job, control, _discard_changes, job.id)
    paths = sorted(filter(Path.is_file, changes.folder.iterdir()))
    files = {path.name: 0 for path in paths}
    total = 0
    chunks = _file_chunks(paths)
    while batch := list(islice(chunks, CHUNKS_PER_QUERY)):
        control.check()
        for name, _, encoded in batch:
            files[name] += 1
            total += len(encoded)
        if total > MAX_STORED_BYTES:
            as_worker(job, control, _discard_changes, job.id)
            return False
        as_worker(job, control, _put_files, job.id, batch)
    as_worker(job, control, _put, job.id, RELEASE, 0, _encode_json(__version__))
    as_worker(job, control, _put, job.id, FILES, 0, _encode_json(files))
    return True


def _file_chunks(paths: Sequence[Path]) -> Iterator[tuple[str, int, str]]:
    """Yield each chunk of the files, after its file's name and its number."""
    for path in paths:
        with path.open("rb") as file:
            for number, data in enumerate(iter(partial(file.read, CHUNK_BYTES), b"")):
                yield path.name, number, _encode(data)


def _put_files(job_id: UUID, chunks: Sequence[tuple[str, int, str]]) -> None:
    _put_all(job_id, [(FILE_PREFIX + name, number, encoded) for name, number, encoded in chunks])


def find_changes(row: RestoreJob) -> RestoreJob | None:
    """Return a job that has stored the changes that `row` needs: itself or a preview of the same repair.

    Changes from an unsafe incremental or from another release are ignored.
    """
    stored = _unexpired().filter(part=FILES).order_by("-expires_at").values_list("job_id", flat=True)
    for job_id in (*stored.filter(job_id=row.id), *stored.filter(job__in=same_repairs(row))):
        if _is_from_another_release(job_id):
            continue
        holder = RestoreJob.objects.filter(id=job_id).first()
        if holder and _is_reliable(holder) and (holder.repair_record.replay or not row.repair_record.replay):
            return holder
    return None


def _is_from_another_release(job_id: UUID) -> bool:
    """Return whether a version of pgbr with other checks has stored the job's changes."""
    has_changes = _unexpired().filter(job_id=job_id, part=FILES).exists()
    return has_changes and load_document(job_id, RELEASE) != __version__


def require_reliable_preview(preview_id: UUID | None) -> None:
    """Raise `Conflict` if the right changes may differ from those that the user has seen in a preview."""
    if preview_id is None:
        return
    if _is_from_another_release(preview_id):
        raise Conflict(
            f"Another version of pgbr stored the rows of job {preview_id}, so they are not applied. "
            "Start a new preview."
        )
    preview = RestoreJob.objects.filter(id=preview_id).first()
    if preview and not _is_reliable(preview):
        raise Conflict(
            f"The rows of job {preview_id} may come from an unsafe incremental base backup, so they are not "
            "applied. Start a new preview."
        )


def _is_reliable(row: RestoreJob) -> bool:
    # Only the changes of a job that has recorded its base backup include the override's warning.
    if settings.ALLOW_UNSAFE_INCREMENTALS and row.recovery_record.base_backup_id:
        return True
    return assess(row) == BaseSafety.SAFE


def load_changes(job_id: UUID, folder: Path, control: JobControl) -> Changes | None:
    """Write a job's changes to the new directory `folder`. Return None if any have been deleted meanwhile."""
    files = control.retry_on_outage(partial(load_document, job_id, FILES))
    if files is None:
        return None
    folder.mkdir()
    for name in files:
        (folder / name).touch()
    for start in range(0, sum(files.values()), CHUNKS_PER_QUERY):
        control.check()
        for chunk in control.retry_on_outage(partial(_load_files, job_id, start)):
            name = chunk.part.removeprefix(FILE_PREFIX)
            with (folder / name).open("ab") as file:
                file.write(_decode(chunk))
            files[name] -= 1
    if any(files.values()):
        return None
    return Changes.load(folder)


def purge_expired() -> int:
    """Delete the expired chunks and return their number. This is an upkeep task."""
    return RepairChunk.objects.filter(expires_at__lte=Now()).delete()[0]


def as_worker(job: Job, control: JobControl, write: Callable[..., None], *arguments: object) -> None:
    """Call `write` if this worker still holds the job, waiting out an outage of the metadata database."""

    def fenced() -> None:
        with lock_claim(job):
            write(*arguments)

    control.retry_on_outage(fenced)


def _unexpired() -> QuerySet[RepairChunk]:
    return RepairChunk.objects.filter(expires_at__gt=Now())


def _encode(data: bytes) -> str:
    return encrypt(b64encode(zlib.compress(data, 1)).decode())


def _encode_json(value: object) -> str:
    return _encode(json.dumps(value).encode())


def _put(job_id: UUID, part: str, number: int, encoded: str) -> None:
    _put_all(job_id, [(part, number, encoded)])


def _put_all(job_id: UUID, chunks: Sequence[tuple[str, int, str]]) -> None:
    earlier = _unexpired().filter(job_id=job_id).values_list("expires_at", flat=True).first()
    expiry = earlier or Now() + LIFETIME
    rows = []
    for part, number, encoded in chunks:
        rows.append(
            RepairChunk(job_id=job_id, part=part, number=number, sealed_data=encoded, expires_at=expiry)
        )
    RepairChunk.objects.bulk_create(
        rows,
        update_conflicts=True,
        unique_fields=["job", "part", "number"],
        update_fields=["sealed_data", "expires_at"],
    )


def _discard_changes(job_id: UUID) -> None:
    RepairChunk.objects.filter(job_id=job_id).exclude(part__in=(FILTER, ORIGIN)).delete()


def _load_files(job_id: UUID, start: int) -> list[RepairChunk]:
    chunks = _unexpired().filter(job_id=job_id, part__startswith=FILE_PREFIX).order_by("part", "number")
    return list(chunks[start : start + CHUNKS_PER_QUERY])


def _load(job_id: UUID, part: str) -> bytes | None:
    chunk = _unexpired().filter(job_id=job_id, part=part, number=0).first()
    return _decode(chunk) if chunk else None


def _decode(chunk: RepairChunk) -> bytes:
    return zlib.decompress(b64decode(decrypt(chunk.sealed_data, f"The data of job {chunk.job_id}")))
