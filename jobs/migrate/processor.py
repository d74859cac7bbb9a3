"""The migration processor, which pipes pg_dump of one database into pg_restore of another."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

from jobs.access.secrets import decrypt
from jobs.backup import concurrency_limit
from jobs.backup.blocking_watch import watch_blocking
from jobs.connections.conninfo import conninfo_for, parse_connection
from jobs.databases.source import inspect_source
from jobs.migrate.dump_options import dump_side_errors, migration_dump_flags, prefix_dump_flags
from jobs.migrate.dump_transfer import DumpPipe, choose_toolset
from jobs.migrate.same_database import require_distinct_target
from jobs.migrate.transfer import Transfer
from jobs.migrate.writes import DURING_COPY, Baseline, Observer, address_of, compare
from jobs.models import Database, MigrationJob
from jobs.queue.job import Job
from jobs.restore.access_check.check import SourceAccess
from jobs.restore.apply import apply_restore, note_target_unchanged, resume_after_swap
from jobs.restore.loader import ArchiveLoader
from jobs.restore.prepare import RestoreSpec, prepare_target, run_locked_preflight
from jobs.restore.request import find_database, parse_target
from jobs.restore.resume import recover_committed, require_repeatable
from jobs.risks.found import FoundRisk
from jobs.runtime.control import JobControl, Stopped
from jobs.runtime.errors import as_job_failure
from jobs.runtime.finding import Finding
from jobs.runtime.interface import JobFailed, Outcome, job_directory
from jobs.runtime.lock_watch import WatchedServer, watch_locks
from jobs.runtime.payload import missing_database_message, parse_uuid
from jobs.runtime.progress_writer import report_progress
from jobs.target.create import DatabaseProperties
from jobs.target.destination import Destination, DestinationSpec, save_history
from jobs.target.lock import TargetLock, lock_target
from jobs.target.sequence_handover import SequenceHandover
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dump.scope import scope_of
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.introspect.server import system_identifier
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import mode_problems
from pgbr.util.text import format_names

EXISTING_JOBS_MESSAGE = (
    "`--jobs`: With `--mode existing`, parallel jobs require a staged migration (`--staged`)."
)


@dataclass(frozen=True)
class MigrationRequest:
    """The connections, mode and options of a migration job, resolved from its payload.

    `database` is the source's registration, if it has one.
    """

    source: Conninfo
    target: Conninfo
    target_name: str
    mode: str
    dump: DumpFlags
    restore: RestoreFlags
    staged: bool
    database: Database | None
    row: MigrationJob


class MigrationProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        request = control.retry_on_outage(partial(_load_request, job))
        secrets = (*request.source.secrets, *request.target.secrets)
        with ExitStack() as stack:
            stack.enter_context(as_job_failure(control, secrets))
            directory = stack.enter_context(job_directory(job))
            # Each side writes its password file and certificates to its own directory.
            target_dir, source_dir = directory / "target", directory / "source"
            for side in (target_dir, source_dir):
                side.mkdir()
            lock = stack.enter_context(
                lock_target(request.target, request.target_name, target_dir, job.id, job.created_at, control)
            )
            servers = WatchedServer(request.source, source_dir), lock.watched_server
            stack.enter_context(watch_locks(job, control, lock.application_name, *servers))
            observer = Observer(request.source, request.dump.role, source_dir, lock.application_name, control)
            outcome = resume_after_swap(lock, request.row, request.mode)
            if outcome is None:
                outcome = stack.enter_context(_run_migration(job, request, lock, observer))
            else:
                control.risks.add(*request.row.found_risks)  # The earlier attempt saved them before its swap.
            yield _with_writes(outcome, request.row, observer)


@contextmanager
def _observing(
    job: Job, request: MigrationRequest, lock: TargetLock, observer: Observer
) -> Iterator[Callable[[], None]]:
    """Start to read the source's state, and yield the step that records it. That must precede the dump.

    The target is prepared meanwhile. A worker that resumes the job finds the state in the history row.
    """
    with ThreadPoolExecutor(1) as pool:
        state = pool.submit(observer.observe)
        target_identifier = system_identifier(lock.any_session)
        target_oid = lock.database_oid(request.target_name)

        @cache
        def save_baseline() -> None:
            request.row.baseline = Baseline(
                source=address_of(request.source),
                target=address_of(request.target.replace_database(request.target_name)),
                target_identifier=target_identifier,
                target_oid=target_oid,
                state=state.result(),
            )
            save_history(job, observer.control, baseline=request.row.baseline)

        yield save_baseline


def _with_writes(outcome: Outcome, row: MigrationJob, observer: Observer) -> Outcome:
    """Add whether the source was written to. The target is complete, so a stop no longer ends the job."""
    try:
        after = observer.observe()
    except Stopped:
        after = "The job was stopped before it could check"
    writes = compare(
        row.baseline["state"] if row.baseline else "Its state was not recorded", after, DURING_COPY
    )
    if writes["state"] == "written":
        observer.control.risks.add(FoundRisk("source-written", writes["message"], writes["tables"]))
    if not isinstance(after, str) and scope_of(row.flags.get("dump")).is_full and after["replication"]:
        message = f"Logical replication does not move to the target: {format_names(after['replication'])}."
        observer.control.risks.add(FoundRisk("replication-left", message, after["replication"]))
    return replace(outcome, columns={**outcome.columns, "source_writes": writes})


@contextmanager
def _run_migration(
    job: Job, request: MigrationRequest, lock: TargetLock, observer: Observer
) -> Iterator[Outcome]:
    directory, control = observer.folder, observer.control
    with dump_side_errors():
        source = inspect_source(
            request.source, request.dump, directory, lock.application_name, control, spare=lock.pids
        )
    require_distinct_target(source, lock)
    limit = request.database.max_parallel if request.database else None
    with (
        concurrency_limit.hold_dump_slot(request.source, limit, job, directory, control) as warnings,
        watch_blocking(job, control, lock.application_name, WatchedServer(source.conninfo, directory)),
    ):
        source = replace(source, toolset=choose_toolset(source, lock.any_session))
        pipe = DumpPipe(source, request.dump, request.staged, directory, lock.application_name, control)
        pipe.try_money_as_c()
        contents = pipe.outline()
        spec = migration_spec(pipe, contents, request.restore, request.mode)
        preflight = run_locked_preflight(lock, spec, directory, control)
        in_risk = _unreadable(source.missing_rows).warnings()
        preflight.warnings += [prefix_dump_flags(text) for text in source.warnings if text not in in_risk]
        preflight.warnings += warnings
        if earlier := recover_committed(lock, request.row, contents, preflight):
            yield earlier
            return
        require_repeatable(request.row, contents, preflight)
        prepare_target(lock, preflight, spec, directory, control.risks)
        loader = ArchiveLoader(contents, preflight.flags, request.mode, preflight.plan, lock, control, None)
        loader.warnings = preflight.warnings  # One list, because the pipe adds to it later.
        loader.possible_failures = preflight.possible_failures
        pipe.attach(loader, preflight)
        transfer = Transfer(pipe, loader, preflight, request.restore.jobs)
        access = SourceAccess(spec.globals_sql, spec.omits_privileges, preflight.settings)
        with (
            _observing(job, request, lock, observer) as before_dump,
            _transfer(job, request.row, transfer, access, before_dump) as outcome,
        ):
            yield outcome


@contextmanager
def _transfer(
    job: Job, row: MigrationJob, transfer: Transfer, access: SourceAccess, before_dump: Callable[[], None]
) -> Iterator[Outcome]:
    """Dump the source, restore it into the target and yield the outcome, reporting progress meanwhile."""
    pipe, loader = transfer.pipe, transfer.loader
    facts, flags = pipe.source.facts, loader.flags
    properties = DatabaseProperties(
        facts.encoding, facts.locale_provider, facts.collate, facts.ctype, facts.locale
    )
    owner = facts.owner if flags.wants_owners else flags.role
    spec = DestinationSpec(
        loader.mode, loader.plan.via_swap, flags.keep_days, properties, owner, transfer.preflight.settings
    )
    if loader.mode == "replace":
        sequences = SequenceHandover(loader.lock, advances=bool(flags.advance_sequences))
        spec = replace(spec, sequences=sequences, incomplete_tables=transfer.preflight.incomplete_tables)

    def load(destination: Destination) -> None:
        before_dump()
        transfer.run(destination)

    with report_progress(job, loader.control, transfer), ExitStack() as stack:
        with note_target_unchanged(row, loader.control):
            if pipe.staged:
                before_dump()
            pipe.stage()
        try:
            outcome = stack.enter_context(apply_restore(job, row, spec, loader, load, access))
        except JobFailed as failure:
            failure.values["log"] = "\n".join(filter(None, (transfer.method, loader.log)))
            raise
        log = "\n".join(filter(None, (transfer.method, pipe.log, loader.log)))
        yield Outcome(dict(outcome.columns) | {"size": transfer.size, "log": log}, outcome.also)


def _unreadable(missing: MissingRows) -> MissingRows:
    """Leave out the rows that row security hides, because the user has asked for that."""
    return replace(missing, row_security=())


def _missing_row_findings(missing: MissingRows) -> tuple[Finding, ...]:
    texts = _unreadable(missing).warnings()
    if not texts:
        return ()
    message = prefix_dump_flags(" ".join(["The migration leaves out some rows.", *texts]))
    tables = [*missing.unlogged, *missing.children, *missing.compressed, *missing.hypertables]
    return (Finding.of_risk(FoundRisk("rows-not-migrated", message, tables)),)


def migration_spec(pipe: DumpPipe, contents: Contents, flags: RestoreFlags, mode: str) -> RestoreSpec:
    size = pipe.source.bytes if pipe.staged else 0
    if flags.jobs > 1 and not pipe.staged:  # `Transfer` divides the work among several pg_restores.
        flags = replace(flags, jobs=1, single_transaction=False)
    scope = scope_of(pipe.flags.to_dict()).kind
    return RestoreSpec(
        contents,
        flags,
        mode,
        size,
        streamed=not pipe.staged,
        globals_sql=cache(pipe.globals_sql),
        scope=scope,
        database=pipe.source.facts.database_section(),
        table_dump=bool(pipe.flags.tables),
        omits_privileges=pipe.flags.no_privileges,
        may_dump_as_c=pipe.money_as_c,
        source_findings=_missing_row_findings(pipe.source.missing_rows),
        missing_rows=pipe.source.missing_rows,
        outside_objects=pipe.source.outside_objects,
    )


def option_problems(restore: RestoreFlags, mode: str, *, staged: bool) -> list[str]:
    """Return one sentence for each conflict among a migration's options."""
    problems = mode_problems(restore, mode)
    if restore.jobs > 1 and mode == "existing" and not staged:
        problems.append(EXISTING_JOBS_MESSAGE)
    return problems


def _load_request(job: Job) -> MigrationRequest:
    """Build a `MigrationRequest` from a migration job's payload and history row.

    Raises `JobFailed` if the payload is malformed or names a missing object.
    """
    payload = job.payload
    flags = payload.get("flags") if isinstance(payload, dict) else None
    if not isinstance(payload, dict) or not isinstance(flags, dict):
        raise JobFailed("The job's payload is invalid: expected an object with mode, target_name and flags.")
    mode, name = parse_target(payload)
    row = MigrationJob.objects.select_related("user").get(id=job.id)
    staged = flags.get("staged") is True
    try:
        restore = RestoreFlags.from_dict(flags.get("restore", {}))
        dump = migration_dump_flags(flags.get("dump", {}), staged=staged)
        database, source = _resolve_endpoint(job, payload, row, "source")
        _, target = _resolve_endpoint(job, payload, row, "target")
    except (PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error
    if problems := option_problems(restore, mode, staged=staged):
        raise JobFailed(" ".join(problems))
    return MigrationRequest(source, target, name, mode, dump, restore, staged, database, row)


def _resolve_endpoint(
    job: Job, payload: dict[str, Any], row: MigrationJob, side: str
) -> tuple[Database | None, Conninfo]:
    """Return the registered database, if any, and the connection for the source or target side.

    A side that was given as a URL has no registration. Its URL is stored encrypted in the history row.
    """
    encrypted_url = getattr(row, f"{side}_sealed_url")
    if encrypted_url:
        return None, parse_connection(decrypt(encrypted_url, f"The URL of the {side}"), owner=row.user)
    found = find_database(job, parse_uuid(payload, f"{side}_database_id"))
    if found is None:
        missing = missing_database_message(payload, f"{side}_database", side)
        raise JobFailed(f"{missing} Add it again, or start a new migration with its URL.")
    return found, conninfo_for(found)
