"""The drill processor, which tests a backup by restoring it into a temporary server."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from django.conf import settings

from jobs import scratch, scratch_server
from jobs.backoff import pause_while_waiting
from jobs.models import BackupJob, RestoreJob
from jobs.models.history import Proof
from jobs.pgtools.archive.toc import major_of
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.missing_rows import MissingRows
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.restore_options import PRESETS
from jobs.pgtools.roles import saved_names
from jobs.processors import copies
from jobs.processors import stored as artifacts
from jobs.processors.at_target import properties, roles
from jobs.processors.at_target.landing import Landing
from jobs.processors.at_target.lock import held
from jobs.processors.base import HandBack, JobFailed, Outcome
from jobs.processors.control import Control
from jobs.processors.drill.blaming import blaming, write_proof
from jobs.processors.drill.comparing import compared, find_locale_dependent
from jobs.processors.drill.place import Place, extensions_of, lacking_at, made_ready
from jobs.processors.drill.room import bounded, require_room
from jobs.processors.drill.unproven import Disproven, Unproven, require_no_mishap
from jobs.processors.drill.verdict import verdict
from jobs.processors.payload import uuid_in
from jobs.processors.restore import Readable, carried_out, look_at, prepared
from jobs.processors.restore_order import Order, database_of
from jobs.queue.rows import Job, owner_of
from jobs.targets import conninfo_for
from pgbr.accounts import LocalServerError

# The options for an unprivileged role: objects that it cannot create are reported, and the restore continues.
FLAGS = RestoreFlags.from_dict({**PRESETS["managed"], "accept_errors": True})
OLDEST_KNOWN = 14
# Notices from the temporary server while it runs an SQL script. They say nothing about the backup.
NOTICE = re.compile(r"line \d+: (?:NOTICE|WARNING): ")

# A worker runs one drill at a time, which leaves its other slots for restores that users are waiting for.
_turn = threading.Lock()


class DrillProcessor:
    @contextmanager
    def work(self, job: Job, control: Control) -> Iterator[Outcome]:
        backup = control.patiently(partial(_backup, job))
        if not _turn.acquire(blocking=False):
            raise HandBack(
                "Waits: this worker is busy with another drill.", pause_while_waiting(job.created_at)
            )
        try:
            with blaming(job, backup, control), scratch.folder(f"drill-{job.id.hex[:8]}") as folder:
                scratch.sweep_orphans()
                outcome = _drill(job, backup, folder, control)
        finally:
            _turn.release()
        yield outcome


def _backup(job: Job) -> BackupJob:
    wanted = uuid_in(job.payload, "backup_id")
    found = BackupJob.objects.filter(id=wanted, user_id__in=owner_of(job), status="completed").first()
    if found is None:
        raise JobFailed(f"The backup {wanted} does not exist any more, or is not complete.")
    if _has_rows_only(found.flags):
        raise Unproven("The backup holds rows without tables, so it does not restore by itself.")
    return found


def _has_rows_only(flags: dict[str, Any]) -> bool:
    return bool(flags.get("data_only")) or "pre-data" not in (flags.get("section") or ["pre-data"])


def _drill(job: Job, backup: BackupJob, folder: Path, control: Control) -> Outcome:
    source = look_at(
        lambda: [copy.storage for copy in copies.good(backup)], lambda: artifacts.all_of(backup), control
    )
    if job.payload.get("target_name"):  # The user chose an existing server.
        login = control.patiently(lambda: conninfo_for(database_of(job, job.payload)))
        return _restored(job, backup, source, Place(login), folder, control)
    require_room(folder, _size(source.stored.database), settings.DRILL_MAX_BYTES)
    with _server(folder, source) as superuser:
        about, contents = source.stored.database, source.contents
        wanted, extensions = properties.of_source(about, contents), extensions_of(contents, about)
        place = made_ready(superuser, _roles(source), extensions, wanted, folder)
        return _restored(job, backup, source, place, folder, control)


def _size(database: dict[str, Any]) -> int:
    """Return the size in bytes that the dumped tables had on the source server, or 0 if unknown.

    The restored tables are smaller, because they have no dead rows.
    """
    found = database.get("table_bytes")
    return sum(size for size in found.values() if isinstance(size, int)) if isinstance(found, dict) else 0


def _roles(source: Readable) -> set[str]:
    """Return the roles that the backup's policies refer to.

    The roles that an SQL script needs are unknown until it runs, so for a script return all saved roles.
    """
    if source.contents.toc is None:
        return saved_names(artifacts.globals_of(source.found)) if source.stored.has_globals else set()
    return roles.needed(source.contents, FLAGS, "new", frozenset())


@contextmanager
def _server(folder: Path, source: Readable) -> Iterator[Conninfo]:
    version = str(source.stored.manifest.get("server_version") or "")
    major = source.contents.server_major or major_of(version) or OLDEST_KNOWN
    place = folder / scratch_server.PLACE
    try:
        with (
            scratch_server.running(folder, major) as superuser,
            bounded(
                place, settings.DRILL_MAX_BYTES, partial(scratch_server.end, folder),
                partial(scratch_server.accepts, superuser),
            ),
        ):  # fmt: skip
            yield superuser
    except LocalServerError as error:
        raise Unproven(f"No scratch server could be had, so nothing was proven. {error}") from error


def _restored(
    job: Job, backup: BackupJob, source: Readable, place: Place, folder: Path, control: Control
) -> Outcome:
    """Restore the backup into a temporary database, compare it, and return the drill's outcome."""
    row = RestoreJob(id=job.id, mode="new")  # A drill is restored like a new database.
    name = f"pgbr_drill_{backup.id.hex[:8]}"
    order = Order(place.login, name, "new", FLAGS, backup, None, row, properties=place.properties)
    needed = extensions_of(source.contents, source.stored.database)
    began, seconds, seen = 0.0, 0.0, None
    locale_dependent: set[str] = set()

    def look(landed: Landing) -> None:
        nonlocal seconds, seen
        seconds = time.monotonic() - began
        seen = compared(source.stored.manifest, hold, landed.conninfo.dbname, control)
        if place.locale_gap:
            locale_dependent.update(find_locale_dependent(hold, landed.conninfo.dbname))

    with held(place.login, name, folder, job.id, job.created_at, control) as hold:
        lacking = lacking_at(hold.orders, needed) if place.lacking is None else place.lacking
        ready = prepared(order, source, hold, folder, control)
        assert not isinstance(ready, Outcome)  # noqa: S101  # A drill always restores from the start.
        ready = replace(ready, wish=replace(ready.wish, look=look))
        ready.load.warnings = list(source.warnings)
        began = time.monotonic()
        with carried_out(job, ready, hold, folder, control) as outcome:
            log = outcome.columns["log"]
    errors = ready.load.first_errors
    require_no_mishap(errors)
    gaps = MissingRows.from_manifest(source.stored.manifest).warnings()
    if place.locale_gap:  # This is only a warning if everything was still restored and compared.
        (gaps if errors else ready.load.warnings).append(place.locale_gap)
    found = verdict(
        lacking=lacking,
        errors=errors,
        unheard=ready.load.errors - len(errors),
        compared=seen,
        gaps=gaps,
        locale_dependent=locale_dependent,
    )
    if found.proof is Proof.FAILED:
        raise Disproven(f"What was restored is not what was dumped. {found.in_words()}", log=log)
    told = [*found.reasons, *(one for one in ready.load.warnings if not NOTICE.match(one))]
    return Outcome({"log": log, "warnings": told}, lambda: write_proof(job, backup, found.proof, seconds))
