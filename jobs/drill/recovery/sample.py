"""The part of a recovery drill that loads a sample of a recovered database and compares its values.

The sample is the recovery's own dump, cut to the first rows of each table, and the restore code loads it. A
dump is untrusted code, so the target is the temporary server of a restore drill, with its unprivileged role.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import psycopg
from django.conf import settings
from psycopg import sql

from jobs.drill import locales, stand_ins
from jobs.drill.extensions import source_extensions
from jobs.drill.failures import classify_errors, may_lose_rows, require_no_server_failure, speaks_english
from jobs.drill.processor import DRILL_FLAGS, MAX_ANALYZED_ERRORS
from jobs.drill.restrictions import Sandbox, limit_disk_usage, prepare_sandbox
from jobs.drill.statements import adapt_statement, needs_adapting
from jobs.models import RestoreJob
from jobs.pitr.recovery.temporary_server import remove_server
from jobs.pitr.source.source_settings import text_settings, valid_settings
from jobs.queue.job import Job
from jobs.restore.processor import RestoreSource, prepare_restore, run_restore
from jobs.restore.request import RestoreRequest
from jobs.runtime import drill_server
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed, Outcome
from jobs.target.destination import Destination
from jobs.target.lock import lock_target
from jobs.target.properties import source_properties
from jobs.target.text_formats import MONETARY, uses_money
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import decode_name, read_only_transaction
from pgbr.postgres.dumpfiles.archive.sample import write_sample
from pgbr.postgres.fingerprint.column_values import DatabaseValues, ValueReader
from pgbr.postgres.fingerprint.definitions import STAND_IN_GROUP
from pgbr.postgres.servers.locales import advice as locale_advice
from pgbr.postgres.servers.os_user import LocalServerError
from pgbr.util.text import format_names, pluralize

APPLICATION_NAME = "pgbr drill"
SAMPLE_KEY, DATABASE = "sample.dump", "pgbr_drill"
# Foreign keys would fail on a sample, and refreshing a materialized view can take any time.
FLAGS = replace(DRILL_FLAGS, section=("pre-data", "data"), analyze=False)
MAX_REASONS_SHOWN = 5
# These constraints call a function of the database's users, which may look for rows that the sample lacks.
CALLING_CONSTRAINTS = """
SELECT c.conname::text FROM pg_catalog.pg_constraint c JOIN pg_catalog.pg_depend d ON d.objid = c.oid
WHERE d.classid = c.tableoid AND d.refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass
"""


@dataclass(frozen=True)
class Sample:
    """A database's dump with only some rows, and their `values` in the recovered server.

    `settings` affect how the source's database reads and writes values. `too_long` names the tables whose
    first row did not fit, and `is_whole` says that no table has other rows.
    """

    name: str
    source: RestoreSource
    folder: Path
    values: DatabaseValues
    settings: dict[str, str]
    too_long: list[str]
    is_whole: bool


@dataclass
class Compared:
    """The numbers of tables and rows that are equal. Unlike `warnings`, `gaps` rule out a clean pass."""

    tables: int = 0
    rows: int = 0
    gaps: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


@dataclass
class _Loaded:
    """The result of a load. `rejecting` names the objects that may reject valid rows in a drill."""

    values: DatabaseValues = field(default_factory=DatabaseValues)
    rejecting: set[str] = field(default_factory=set)
    errors: list[str] = field(default_factory=list)
    uses_money: bool = False


def take_sample(
    name: str,
    dump: RestoreSource,
    login: Conninfo,
    server_settings: Mapping[str, str],
    folder: Path,
    control: JobControl,
) -> Sample:
    """Replace a dump in `folder` with a sample, and read its rows in the server that `login` reaches."""
    stored, path = dump.stored, folder / SAMPLE_KEY
    tables = write_sample(folder / stored.key, path)
    (folder / stored.key).unlink()
    with path.open("rb") as file:
        sha256 = hashlib.file_digest(file, "sha256").hexdigest()
    stored = replace(stored, key=SAMPLE_KEY, size=path.stat().st_size, sha256=sha256, has_globals=False)
    connect = partial(login.replace_database(name).connect, folder, APPLICATION_NAME)
    return Sample(
        name,
        RestoreSource([stored], stored.contents(stop=control.stopped), []),
        folder,
        ValueReader(connect, control.check).read(tables),
        text_settings({**server_settings, **valid_settings(stored.database.get("settings"))}),
        [".".join(key) for key, table in tables.items() if not (table.rows or table.is_whole)],
        all(table.is_whole for table in tables.values()),
    )


def load_and_compare(job: Job, sample: Sample, major: int, folder: Path, control: JobControl) -> Compared:
    """Load a sample into a new temporary server in the job's scratch directory, which must have no other.

    Raise `JobFailed` if the load fails or changes a value.
    """
    if not sample.values.tables:
        return Compared()
    try:
        with as_job_failure(control), _sandbox(sample, major, folder) as (sandbox, refused):
            loaded = _load(job, sample, sandbox, control)
    except (JobFailed, LocalServerError) as error:
        control.check()
        raise JobFailed(f'The recovered database "{sample.name}" could not be loaded. {error}') from error
    compared = _compare(sample, sandbox, loaded)
    if sample.too_long:
        compared.gaps.append(f"The rows of {format_names(sample.too_long)} are too long to be compared.")
    for name, value in refused.items():
        advice = f" {locale_advice(value)}" if name.startswith("lc_") else ""
        (compared.gaps if name == MONETARY and loaded.uses_money else compared.warnings).append(
            f"The load was not tested with the source's {name} = {value}, which the worker lacks.{advice}"
        )
    if loaded.uses_money and MONETARY not in sample.settings:
        compared.gaps.append(f"The load was not tested with the source's {MONETARY}, which is unknown.")
    if sandbox.locale_gap:
        wanted = source_properties(sample.source.stored.database, sample.source.contents)
        advice = "" if wanted.locale else f" {locale_advice(wanted.collate)}"
        compared.warnings.append(
            f"The sample was loaded in the locale C instead of {wanted.locale or wanted.collate}.{advice}"
        )
    return compared


@contextmanager
def _sandbox(sample: Sample, major: int, folder: Path) -> Iterator[tuple[Sandbox, dict[str, str]]]:
    """Yield a server with the source's settings, and those that it refused."""
    contents, database = sample.source.contents, sample.source.stored.database
    extensions = source_extensions(contents, database, None, selective=False)
    needed = locales.source_locales(source_properties(database, contents), contents, database)
    names = [*needed.names, *(value for name, value in sample.settings.items() if name.startswith("lc_"))]
    try:
        with (
            drill_server.run_server(folder, major, extensions=extensions.schemas, locales=names) as server,
            limit_disk_usage(
                folder / drill_server.SERVER_DIRECTORY,
                settings.DRILL_MAX_BYTES,
                partial(drill_server.stop_server, folder),
                partial(drill_server.accepts_connections, server.superuser),
            ),
        ):
            roles = stand_ins.source_roles(sample.source, None)
            sandbox = prepare_sandbox(server, roles, "", extensions, needed, sample.folder)
            yield sandbox, _apply_settings(server.superuser, sample)
    finally:
        remove_server(folder)


def _apply_settings(superuser: Conninfo, sample: Sample) -> dict[str, str]:
    """Make the source's settings the defaults of all sessions, and return those that are refused."""
    refused = dict(sample.settings)
    with superuser.connect(sample.folder, APPLICATION_NAME) as session:
        for name, value in sample.settings.items():
            with suppress(psycopg.errors.InvalidParameterValue):
                session.execute(sql.SQL("ALTER ROLE ALL SET {} = {}").format(sql.Identifier(name), value))
                del refused[name]
    return refused


def _load(job: Job, sample: Sample, sandbox: Sandbox, control: JobControl) -> _Loaded:
    row, folder, loaded = RestoreJob(id=job.id, kind=job.kind, mode="new"), sample.folder, _Loaded()
    request = RestoreRequest(
        sandbox.login, DATABASE, "new", FLAGS, None, None, row, properties=sandbox.properties
    )

    def inspect(destination: Destination) -> None:
        connect = partial(lock.open_session, destination.conninfo.dbname)
        loaded.values = ValueReader(connect, control.check).read()
        with connect() as session:
            loaded.uses_money = uses_money(session)
            if sandbox.locale_gap:
                loaded.rejecting |= locales.find_locale_effects(session).rejecting
            if not sample.is_whole:
                with read_only_transaction(session):
                    loaded.rejecting |= {decode_name(one) for (one,) in session.execute(CALLING_CONSTRAINTS)}

    with lock_target(sandbox.login, DATABASE, folder, job.id, job.created_at, control) as lock:
        prepared = prepare_restore(request, sample.source, lock, folder, control)
        assert not isinstance(prepared, Outcome)  # noqa: S101  # A drill always restores from the start.
        spec = replace(prepared.destination_spec, inspect=inspect, owner=STAND_IN_GROUP)
        loader = prepared.loader
        loader.max_errors, loader.rewrite = MAX_ANALYZED_ERRORS, adapt_statement
        if not speaks_english(lock.maintenance_session) or needs_adapting(sample.source.contents, FLAGS):
            loader.plan = replace(loader.plan, via_sql=True, jobs=1)
        with run_restore(job, replace(prepared, destination_spec=spec), folder):
            loaded.errors = [error for error in loader.first_errors if not sandbox.is_harmless(error)]
    require_no_server_failure(loaded.errors)
    return loaded


def _compare(sample: Sample, sandbox: Sandbox, loaded: _Loaded) -> Compared:
    """Rows that the restricted server refused are a gap. Any other error or difference is a failure."""
    lacking = {*sandbox.missing_extensions, *sandbox.outdated_extensions}
    refused, failures = classify_errors(
        loaded.errors, lacks_extensions=bool(lacking), locale_dependent=loaded.rejecting
    )
    causes = [error for error in refused if may_lose_rows(error)]
    compared, untested = Compared(), []
    for name, expected in sorted(sample.values.tables.items()):
        found = loaded.values.tables.get(name)
        if found is not None and found.rows == expected.rows:
            if columns := expected.changed_columns(found):
                failures.append(f"The table {name} has other values in {format_names(columns)}")
            if found.rows or name not in sample.too_long:
                compared.tables += 1
            compared.rows += found.rows
        elif causes:
            untested.append(name)
        else:
            has = "is missing" if found is None else f"has {pluralize(found.rows, 'row')} of {expected.rows}"
            failures.append(f"The table {name} {has}")
    if failures:
        shown = " ".join(f"{failure.rstrip('.')}." for failure in failures[:MAX_REASONS_SHOWN])
        raise JobFailed(
            f'A recovery of the database "{sample.name}" would not be exact, because a sample of its dump '
            f"did not load correctly. {shown}"
        )
    if untested:
        lacks = f" It lacks or does not allow {format_names(lacking)}." if lacking else ""
        compared.gaps.append(
            f"The values of {format_names(untested)} were not compared, because the drill's temporary server "
            f"could not load them.{lacks} First error: {causes[0].rstrip('.')}."
        )
    return compared
