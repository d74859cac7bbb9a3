"""The drill processor, which tests a backup by restoring it into a temporary server."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from django.conf import settings

from jobs.catalog import artifact, copies
from jobs.connections.conninfo import conninfo_for
from jobs.drill import locales, stand_ins
from jobs.drill.data import compare_with_backup
from jobs.drill.dependencies import RequiredObjects, describe_used_extensions, is_selective
from jobs.drill.extensions import NeededExtensions, source_extensions, unavailable_extensions
from jobs.drill.failures import (
    DrillFailed,
    DrillInconclusive,
    failed_extensions,
    is_about_money,
    record_backup_failure,
    require_no_server_failure,
    save_drill_result,
    speaks_english,
)
from jobs.drill.locales import LocaleEffects, NeededLocales
from jobs.drill.restrictions import (
    Sandbox,
    limit_disk_usage,
    prepare_sandbox,
    require_disk_space,
)
from jobs.drill.result import (
    DrillResult,
    FingerprintComparison,
    compare_fingerprint,
    dump_flags,
    evaluate_drill,
    log_comparison,
)
from jobs.drill.statements import adapt_statement, needs_adapting
from jobs.drill.view_owners import describe_denied_views, failed_refreshes
from jobs.models import BackupJob, RestoreJob
from jobs.models.history import DrillOutcome
from jobs.queue.job import Job
from jobs.restore.loader import ArchiveLoader
from jobs.restore.processor import RestoreSource, open_source, prepare_restore, run_restore
from jobs.restore.request import RestoreRequest, load_backup, load_database
from jobs.restore.role_sources import read_source_roles
from jobs.runtime import drill_server
from jobs.runtime.control import JobControl
from jobs.runtime.drill_server import DrillServer
from jobs.runtime.interface import HandBack, Outcome, job_directory
from jobs.target import properties
from jobs.target.destination import Destination
from jobs.target.lock import lock_target
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dumpfiles.archive.toc import major_of
from pgbr.postgres.fingerprint import Fingerprint, parse_fingerprint
from pgbr.postgres.fingerprint.definitions import STAND_IN_GROUP
from pgbr.postgres.fingerprint.model import OWNER
from pgbr.postgres.fingerprint.restored_data import DataComparison
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.servers.os_user import LocalServerError
from pgbr.postgres.versions import OLDEST_MAJOR
from pgbr.util.backoff import blocked_job_delay

# The options for an unprivileged role: objects that it cannot create are reported, and the restore continues.
# Nothing is skipped in advance, because the errors explain the differences from the fingerprint.
DRILL_FLAGS = RestoreFlags(
    accept_errors=True,
    no_owner=True,
    no_privileges=True,
    no_tablespaces=True,
    no_extension_comments=True,
    no_subscriptions=True,
    no_security_labels=True,
)
MAX_ANALYZED_ERRORS = 500
# Notices from the temporary server while it runs an SQL script. They say nothing about the backup.
NOTICE = re.compile(r"line \d+: (?:NOTICE|WARNING): |Without privileges, PUBLIC ")

# A worker runs one drill at a time, which leaves its other slots for restores that users are waiting for.
_drill_lock = threading.Lock()


@dataclass(frozen=True)
class _Needs:
    """A backup's options and fingerprint, and what it needs from the server that it is restored on."""

    flags: DumpFlags
    recorded: Fingerprint | None
    extensions: NeededExtensions
    locales: NeededLocales


@dataclass
class _Findings:
    """The results of reading the restored database before it is dropped."""

    seconds: float = 0.0
    compared: FingerprintComparison | None = None
    data: DataComparison | None = None
    gaps: list[str] = field(default_factory=list)
    defects: list[str] = field(default_factory=list)
    locale: LocaleEffects = field(default_factory=LocaleEffects)
    money_tables: set[str] | None = None  # None if money values were read in the source's locale


class DrillProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        backup = control.retry_on_outage(partial(_load_backup, job))
        if not _drill_lock.acquire(blocking=False):
            raise HandBack("Queued behind another drill on this worker.", blocked_job_delay(job.created_at))
        try:
            with record_backup_failure(job, backup, control), job_directory(job) as directory:
                outcome = _run_drill(job, backup, directory, control)
        finally:
            _drill_lock.release()
        yield outcome


def _load_backup(job: Job) -> BackupJob:
    found = load_backup(job, job.payload)
    if found.flags.get("data_only") or "pre-data" not in (found.flags.get("section") or ["pre-data"]):
        raise DrillInconclusive("A drill cannot restore this backup because it has no table definitions.")
    return found


def _run_drill(job: Job, backup: BackupJob, directory: Path, control: JobControl) -> Outcome:
    source = open_source(
        lambda: [copy.storage for copy in copies.good_copies(backup)],
        lambda: artifact.backup_files(backup),
        control,
    )
    needs = _read_needs(source)
    if job.payload.get("target_name"):  # The user chose an existing server.
        login = control.retry_on_outage(lambda: conninfo_for(load_database(job, job.payload)))
        return _restore_and_compare(job, backup, source, needs, Sandbox(login), directory, control)
    require_disk_space(directory, _source_table_bytes(source.stored.database), settings.DRILL_MAX_BYTES)
    roles = stand_ins.source_roles(source, needs.recorded)
    public_owner = stand_ins.assumed_public_owner(needs.recorded, selects_schemas=bool(needs.flags.schemas))
    with _temporary_server(directory, source, needs) as server:
        sandbox = prepare_sandbox(server, roles, public_owner, needs.extensions, needs.locales, directory)
        return _restore_and_compare(job, backup, source, needs, sandbox, directory, control)


def _read_needs(source: RestoreSource) -> _Needs:
    manifest, database, contents = source.stored.manifest, source.stored.database, source.contents
    flags, recorded = dump_flags(manifest) or DumpFlags(), parse_fingerprint(manifest.get("fingerprint"))
    return _Needs(
        flags,
        recorded,
        source_extensions(contents, database, recorded, selective=is_selective(flags)),
        locales.source_locales(properties.source_properties(database, contents), contents, database),
    )


def _source_table_bytes(database: dict[str, Any]) -> int:
    """Return the size in bytes that the dumped tables had on the source server, or 0 if unknown.

    The restored tables are smaller, because they have no dead rows.
    """
    found = database.get("table_bytes")
    return sum(size for size in found.values() if isinstance(size, int)) if isinstance(found, dict) else 0


@contextmanager
def _temporary_server(directory: Path, source: RestoreSource, needs: _Needs) -> Iterator[DrillServer]:
    version = str(source.stored.manifest.get("server_version") or "")
    major = source.contents.server_major or major_of(version) or OLDEST_MAJOR
    server_directory = directory / drill_server.SERVER_DIRECTORY
    try:
        with (
            drill_server.run_server(
                directory, major, extensions=needs.extensions.schemas, locales=needs.locales.names
            ) as server,
            limit_disk_usage(
                server_directory, settings.DRILL_MAX_BYTES, partial(drill_server.stop_server, directory),
                partial(drill_server.accepts_connections, server.superuser),
            ),
        ):  # fmt: skip
            yield server
    except LocalServerError as error:
        raise DrillInconclusive(
            f"The temporary server could not be started, so the backup was not tested. {error}"
        ) from error


def _restore_and_compare(
    job: Job,
    backup: BackupJob,
    source: RestoreSource,
    needs: _Needs,
    sandbox: Sandbox,
    directory: Path,
    control: JobControl,
) -> Outcome:
    """Restore the backup into a temporary database, compare it, and return the drill's outcome."""
    row = RestoreJob(id=job.id, kind=job.kind, mode="new")  # A drill is restored like a new database.
    name = f"pgbr_drill_{backup.id.hex[:8]}"
    with_access = sandbox.temporary and needs.recorded is not None and OWNER in needs.recorded.kinds
    flags = DRILL_FLAGS
    if with_access:
        flags = replace(flags, no_owner=False, no_privileges=needs.flags.no_privileges)
    request = RestoreRequest(
        sandbox.login, name, "new", flags, backup, None, row, properties=sandbox.properties
    )
    globals_sql = partial(artifact.read_globals, source.found) if source.stored.has_globals else None
    # The saved roles are never restored, so the pre-flight checks need not compare them with the server's.
    source = replace(source, found=[replace(stored, has_globals=False) for stored in source.found])
    started, found = 0.0, _Findings()

    def compare(destination: Destination) -> None:
        found.seconds, dbname = time.monotonic() - started, destination.conninfo.dbname
        compared = compare_fingerprint(source.stored.manifest, lock, dbname, control, with_access=with_access)
        found.compared = compared.without(sandbox.prepared) if compared else None
        found.data = compare_with_backup(source.stored, loader, destination.conninfo)
        with lock.open_session(dbname) as session:
            if with_access and failed_refreshes(loader.first_errors):
                roles = read_source_roles(globals_sql, None, flags)
                found.defects += describe_denied_views(session, loader.first_errors, roles)
            if sandbox.locale_gap:
                found.locale = locales.find_locale_effects(session)
            if money_gap:
                found.money_tables = locales.find_money_tables(session)
            if sandbox.temporary and needs.extensions.outside:
                found.gaps = describe_used_extensions(session, needs.extensions.outside)

    with lock_target(sandbox.login, name, directory, job.id, job.created_at, control) as lock:
        session = lock.maintenance_session
        if not sandbox.temporary:
            missing = unavailable_extensions(session, needs.extensions.dumped)
            sandbox = replace(sandbox, missing_extensions=dict.fromkeys(missing, ""))
        prepared = prepare_restore(request, source, lock, directory, control)
        assert not isinstance(prepared, Outcome)  # noqa: S101  # A drill always restores from the start.
        owner = STAND_IN_GROUP if sandbox.temporary else ""
        spec = replace(prepared.destination_spec, inspect=compare, owner=owner)
        loader = prepared.loader
        loader.warnings, loader.max_errors = list(source.warnings), MAX_ANALYZED_ERRORS
        formats = replace(loader.plan.formats, doubt="")  # A drill reports that as a gap.
        loader.plan = replace(loader.plan, formats=formats)
        money_gap = locales.money_gap(needs.locales.monetary, formats.monetary, temporary=sandbox.temporary)
        loader.rewrite = adapt_statement if sandbox.temporary else None
        # Only pgbr's own session receives SQLSTATE codes, and can adapt statements.
        if not speaks_english(session) or (sandbox.temporary and needs_adapting(source.contents, flags)):
            loader.plan = replace(loader.plan, via_sql=True, jobs=1)
        started = time.monotonic()
        with run_restore(job, replace(prepared, destination_spec=spec), directory) as outcome:
            log = log_comparison(outcome.columns["log"] or "", found.compared, found.data)
    result = _evaluate(source, needs, sandbox, loader, found, money_gap)
    if result.proof is DrillOutcome.FAILED:
        raise DrillFailed(
            f"The restored database does not match the source. {result.format_reasons()}", log=log
        )
    warnings = [*result.reasons, *(one for one in loader.warnings if not NOTICE.match(one))]
    return Outcome(
        {"log": log, "warnings": warnings},
        lambda: save_drill_result(job, backup, result.proof, found.seconds),
    )


def _evaluate(
    source: RestoreSource,
    needs: _Needs,
    sandbox: Sandbox,
    loader: ArchiveLoader,
    found: _Findings,
    money_gap: str,
) -> DrillResult:
    """Derive the drill's result, adding to the loader's warnings what does not count as a gap."""
    require_no_server_failure(loader.first_errors)
    errors = [error for error in loader.first_errors if not sandbox.is_harmless(error)]
    gaps = [*MissingRows.from_manifest(source.stored.manifest).warnings(), *found.gaps]
    if sandbox.locale_gap:  # This is only a warning if everything was still restored and compared.
        (gaps if errors or found.locale.computes else loader.warnings).append(sandbox.locale_gap)
    if money_gap and (any(map(is_about_money, errors)) or (needs.locales.monetary and found.money_tables)):
        gaps.append(money_gap)
    extensions = dict.fromkeys(failed_extensions(errors, needs.extensions.dumped), "")
    extensions |= sandbox.missing_extensions
    if errors:
        gaps += sandbox.collation_gaps
        extensions |= sandbox.outdated_extensions
    return evaluate_drill(
        missing_extensions=extensions.keys(),
        advice=extensions,
        errors=errors,
        unlisted=loader.errors - len(loader.first_errors),
        compared=found.compared,
        data=found.data,
        gaps=gaps,
        defects=found.defects,
        locale_dependent=found.locale.rejecting,
        money_tables=found.money_tables,
        selection=RequiredObjects.from_fingerprint(needs.recorded) if is_selective(needs.flags) else None,
    )
