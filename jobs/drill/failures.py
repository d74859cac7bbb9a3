"""Classify drill failures as the fault of the backup or of the environment, and record them.

Each error is the one-line message of a failed statement, and is classified by its SQLSTATE. pg_restore
reports none, so its errors are classified by their text, and it connects only to servers that speak English.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from uuid import UUID

import psycopg
from django.db.models.functions import Now

from jobs.catalog import copies
from jobs.catalog.artifact import BackupFileCorrupt, VerifyingReader, backup_files, mark_corrupt_on_error
from jobs.models import BackupJob, RestoreJob
from jobs.models.history import DrillOutcome
from jobs.queue import finish
from jobs.queue.job import Job
from jobs.restore.apply import RestoreIncomplete
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import HandBack, JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import CorruptArchive, ToolFailed, UnknownContent
from pgbr.postgres.client.server_errors import exception_chain, facts_of, quoted_names
from pgbr.postgres.dumpfiles.script.errors import ScriptError, ScriptFailed
from pgbr.postgres.restore.causes import UNDEFINED, UNDEFINED_OBJECT
from pgbr.postgres.restore.error_parser import SERVER_ERROR, WORKER_LOST
from pgbr.postgres.restore.hints import Attempt, with_restore_hint
from pgbr.storage.base import StoreError


@dataclass(frozen=True)
class ErrorKind:
    """A kind of error: its SQLSTATE codes or classes, and a pattern for errors that have no code."""

    sqlstates: tuple[str, ...]
    english: str

    def matches(self, error: str) -> bool:
        sqlstate = facts_of(error).sqlstate
        return sqlstate.startswith(self.sqlstates) if sqlstate else bool(re.search(self.english, error))


# Server and connection failures that do not depend on the backup.
SERVER_FAILURE = ErrorKind(
    ("08", "53", "57"),
    r"terminating connection|server closed the connection|connection (?:to (?:the )?server|was lost)|"
    r"could not (?:send|receive) data|SSL (?:SYSCALL )?error|SSL connection has been closed|"
    r"canceling statement|No space left on device|could not extend file|out of (?:shared )?memory",
)

# A drill restores as an unprivileged role (see `prepare_sandbox`). Errors about objects that need a
# superuser, or that the temporary server lacks, say nothing about the backup.
SANDBOX_LIMITATION = ErrorKind(
    ("42501", "58P01", "0LP01"),  # insufficient_privilege, undefined_file, invalid_grant_operation
    r"permission denied|(?:must be|only) (?:a )?superuser|must be owner|must be able to SET ROLE|"
    r"must be (?:a )?member of role|row-level security policy|cannot be granted back|"
    r"could not create locale|could not access file|could not open \S+ file|"
    r'unrecognized configuration parameter|(?:role|tablespace) "[^"]*" does not exist|'
    r'collation "[^"]*" for encoding|aggregate transition data type cannot be internal',
)
# The files of PostgreSQL's source that report an undefined role, tablespace, setting, collation or text
# search object. An undefined type has the same SQLSTATE.
ENVIRONMENT_SOURCES = ("acl.c", "tablespace.c", "guc.c", "namespace.c")
# Features that depend on how PostgreSQL was built (ICU, libxml, lz4) or on data installed on the host.
MISSING_FEATURE = ErrorKind(
    ("0A000", "F0000"),  # feature_not_supported, config_file_error
    r"not supported (?:in|by) this build|requires the server to be built with|unsupported XML feature|"
    r"compression method \w+ not supported|could not open collator|ICU locale|"
    r'text search \w+ "pg_catalog\.[^"]*" does not exist|time zone "[^"]*" not recognized',
)
PARTITION_BOUNDS = re.compile(
    r"partition constraint|no partition of relation|empty range bound|would overlap partition"
)
CHECK_VIOLATION = re.compile(r'violates check constraint "([^"]*)"')
MISSING_KEY = re.compile(r'violates foreign key constraint.* is not present in table "([^"]*)"')
LOADS_ROWS = re.compile(r"^TABLE DATA |^line \d+: (?:COPY|INSERT) ")
CREATES_TABLE = re.compile(r"TABLE |line \d+: (?:CREATE (?:UNLOGGED )?TABLE|ALTER TABLE .* ATTACH) ")
# Rows that any server would reject (SQLSTATE classes 22 and 23). These messages include the row's values,
# which can contain any text.
BAD_ROWS = ErrorKind(
    ("23", "22001", "22007", "22021", "22P02", "22P04"),
    r"violates (?:unique|check|not-null|foreign key|exclusion|partition) constraint|is violated by|"
    r"could not create (?:unique index|exclusion constraint)|invalid (?:input|byte sequence)|"
    r"value too long|missing data for column|extra data after",
)
MISSING_OBJECT = re.compile(r": ([^:]*) does not exist")
MONEY = re.compile(r"(?:invalid input syntax|is out of range) for type money")
# The rows that PostGIS ships vary by version, so one that a user added can exist already.
SHIPPED_ROWS = re.compile(r"\bspatial_ref_sys_pkey\b")
# pg_restore names the object whose owner it could not set, but not the statement.
OWNER_REFUSED = re.compile(
    r" OWNER TO |must be able to SET ROLE|must be (?:a )?member of role|role \S+ does not exist|"
    r"permission denied (?:for schema|to change (?:default privileges|owner))"
)
SETS_PRIVILEGES = re.compile(r"^(?:DEFAULT )?ACL |^line \d+: (?:GRANT|REVOKE|SET ROLE|ALTER DEFAULT) ")
CREATES_EXTENSION = re.compile(r'EXTENSION ([\w-]+): |line \d+: CREATE EXTENSION IF NOT EXISTS "?([\w-]+)')
CALLED_NAME = re.compile(r"([\w$.]+)\(")


class DrillInconclusive(JobFailed):
    """The drill could not be completed, which says nothing about the backup."""


class DrillFailed(JobFailed):
    """The restored database differs from what was dumped."""


BACKUP_ERRORS = (
    DrillFailed,
    BackupFileCorrupt,
    CorruptArchive,
    UnknownContent,
    ScriptError,
    RestoreIncomplete,
)


def speaks_english(session: Session) -> bool:
    """Return whether the server's messages are in English, by provoking a harmless error.

    `lc_messages` does not tell, because the server may take its language from the environment.
    """
    try:
        with session.transaction():
            session.execute("SELECT pg_catalog.int4div(1, 0)")
    except psycopg.errors.DivisionByZero as error:
        return error.diag.message_primary == "division by zero"
    return False


def require_no_server_failure(errors: Iterable[str]) -> None:
    """Raise `DrillInconclusive` if any statement failed because of a server or connection failure."""
    for error in errors:
        if SERVER_FAILURE.matches(error) and not BAD_ROWS.matches(error):
            message = f"The drill was interrupted, so the backup was not tested: {error}"
            raise DrillInconclusive(with_restore_hint(message, Attempt(fixed_options=True), facts_of(error)))


def is_backup_at_fault(error: BaseException | None) -> bool:
    """Return whether a drill's error was caused by the backup rather than by the environment.

    It was not if a storage or server was unreachable, a disk was full or a tool was killed.
    """
    causes = list(exception_chain(error))
    inconclusive = any(isinstance(cause, DrillInconclusive) for cause in causes)
    return not inconclusive and any(map(_is_backup_error, causes))


def _is_backup_error(error: BaseException) -> bool:
    if isinstance(error, ToolFailed):
        return not (
            error.killed_by_signal or _lost_parallel_worker(error.log) or SERVER_FAILURE.matches(error.log)
        )
    if isinstance(error, ScriptFailed):
        return not SERVER_FAILURE.matches(error.reason)
    return isinstance(error, BACKUP_ERRORS)


def _lost_parallel_worker(log: str) -> bool:
    """Return whether a parallel pg_restore stopped only because one of its processes was killed.

    A process that cannot read the archive logs its own error first. Server errors do not stop a drill.
    """
    fatal = [text for text in re.findall(r"\berror: +(.*)", log) if not SERVER_ERROR.match(text)]
    return bool(fatal) and all(map(WORKER_LOST.match, fatal))


@contextmanager
def record_backup_failure(job: Job, backup: BackupJob, control: JobControl) -> Iterator[None]:
    """Mark the backup as having failed its drill if the block fails because of the backup.

    The result is recorded before the job fails. Raises `HandBack` instead if one copy is corrupt and another
    is available.
    """
    before = _good_copy_ids(backup, control)
    try:
        with as_job_failure(control):
            yield
    except JobFailed as failure:
        if not is_backup_at_fault(failure):
            raise
        if _good_copy_ids(backup, control) == before:
            # The restore may have failed before the whole file was checksummed.
            _verify_copies(backup, control)
        after = _good_copy_ids(backup, control)
        if after and before - after:
            raise HandBack("One copy is corrupt. The drill restarts with another copy.", 0) from failure
        control.retry_on_outage(lambda: _save_failure(job, backup))
        raise


def save_drill_result(job: Job, backup: BackupJob, proof: DrillOutcome, seconds: float | None = None) -> None:
    """Save a drill's result on the job and the backup. `seconds` is the duration of the restore.

    Call this in a transaction that holds the job's claim.
    """
    RestoreJob.objects.filter(id=job.id).update(proof=proof, restore_seconds=seconds)
    BackupJob.objects.filter(id=backup.id).update(proof=proof, proof_at=Now(), restore_seconds=seconds)


def _save_failure(job: Job, backup: BackupJob) -> None:
    with finish.lock_claim(job):
        save_drill_result(job, backup, DrillOutcome.FAILED)


def _good_copy_ids(backup: BackupJob, control: JobControl) -> set[UUID]:
    return {copy.id for copy in control.retry_on_outage(lambda: copies.good_copies(backup))}


def _verify_copies(backup: BackupJob, control: JobControl) -> None:
    """Checksum a backup's copies in restore order until one is intact, marking the corrupt ones."""
    for stored in control.retry_on_outage(lambda: backup_files(backup)):
        try:
            with mark_corrupt_on_error(stored, control):
                VerifyingReader(stored, control.stopped).read_all()
        except StoreError:
            control.check()
        else:
            return


def classify_errors(
    errors: Sequence[str],
    *,
    lacks_extensions: bool,
    locale_dependent: Collection[str] = (),
    excuse: Callable[[str], bool] = lambda _: False,
) -> tuple[list[str], list[str]]:
    """Split errors into those caused by the drill's environment and those caused by the backup.

    The objects of a missing extension are unknown, so if one is missing, only invalid rows count against the
    backup. `locale_dependent` names the constraints and partitioned tables affected by a substituted locale.
    `excuse` recognizes further errors of the environment.
    """
    excused, backup_errors = list[str](), list[str]()
    for error in errors:
        unavailable = lacks_extensions or _is_unavailable(error)
        is_gap = (
            ((unavailable or _follows_from_excused(error, excused)) and not BAD_ROWS.matches(error))
            or _is_caused_by_locale(error, locale_dependent)
            or _references_unloaded_table(error, excused)
            or SHIPPED_ROWS.search(error)
            or excuse(error)
        )
        (excused if is_gap else backup_errors).append(error)
    return excused, backup_errors


def is_mentioned(name: str, errors: Sequence[str]) -> bool:
    """Return whether any error contains `name` as a whole word, quoted or not."""
    whole = re.compile(r"(?<!\w)" + re.escape(name.replace('"', "")) + r"(?!\w)")
    return any(whole.search(error.replace('"', "")) for error in errors)


def may_lose_rows(error: str) -> bool:
    """Return whether a failed statement was to create, attach or fill a table."""
    return bool(LOADS_ROWS.search(error) or (CREATES_TABLE.match(error) and not is_owner_refused(error)))


def is_owner_refused(error: str) -> bool:
    """Return whether an object exists, but could not be assigned to its owner."""
    return bool(OWNER_REFUSED.search(error)) and _is_unavailable(error)


def failed_extensions(errors: Iterable[str], names: Collection[str]) -> list[str]:
    """Return the extensions among `names` that the server refused to create."""
    found = (match[1] or match[2] for error in errors if (match := CREATES_EXTENSION.match(error)))
    return [name for name in found if name in names]


def is_about_money(error: str) -> bool:
    """Return whether the server could not read a value of the type money."""
    return facts_of(error).source_file == "cash.c" or bool(MONEY.search(error))


def is_about_partition_bounds(error: str) -> bool:
    """Return whether a row fits no partition, or the bounds of a partition are invalid."""
    facts = facts_of(error)
    if not facts.sqlstate:
        return bool(PARTITION_BOUNDS.search(error))
    return facts.sqlstate == "42P17" or (facts.sqlstate == "23514" and not facts.constraint)


def _is_unavailable(error: str) -> bool:
    """Return whether a statement needs a privilege, an object or a feature that the drill's server lacks."""
    facts = facts_of(error)
    # Only a superuser may use this type for an aggregate's state, but the error is not about privileges.
    if facts.source_file == "aggregatecmds.c" and "internal" in facts.message:
        return True
    undefined = facts.sqlstate == UNDEFINED_OBJECT and facts.source_file in ENVIRONMENT_SOURCES
    # invalid_parameter_value: an unknown locale, time zone or compression method, unless it is about a row.
    unknown = facts.sqlstate == "22023" and not LOADS_ROWS.search(error)
    return undefined or unknown or SANDBOX_LIMITATION.matches(error) or MISSING_FEATURE.matches(error)


def _is_caused_by_locale(error: str, locale_dependent: Collection[str]) -> bool:
    facts = facts_of(error)
    if facts.sqlstate == "23514" and facts.constraint:  # check_violation
        return facts.constraint in locale_dependent
    if check := CHECK_VIOLATION.search(error):
        return check[1] in locale_dependent
    return bool(locale_dependent) and is_about_partition_bounds(error)


def _references_unloaded_table(error: str, excused: Sequence[str]) -> bool:
    """Return whether a foreign key failed because the rows it references could not be loaded here."""
    facts = facts_of(error)
    tables = quoted_names(facts.detail) if facts.sqlstate == "23503" else MISSING_KEY.findall(error)
    unloaded = [other for other in excused if LOADS_ROWS.search(other)]
    return any(is_mentioned(table, unloaded) for table in tables)


def _follows_from_excused(error: str, excused: Sequence[str]) -> bool:
    """Return whether a restore error is only a consequence of an earlier, environment-caused one.

    That is the case if it is about a missing object that one of the `excused` errors failed to create. This
    is assumed if the missing object has no name, as with an operator.
    """
    missing = missing_object(error)
    if not (missing and excused):
        return False
    names = names_in(missing)
    return not names or any(is_mentioned(name, excused) for name in names)


def missing_object(error: str) -> str:
    """Return the words of an error that name an object that does not exist, or "" for another error."""
    facts = facts_of(error)
    if facts.sqlstate:
        return facts.message if facts.sqlstate in UNDEFINED else ""
    return found[1] if (found := MISSING_OBJECT.search(error)) else ""


def names_in(words: str) -> list[str]:
    """Return the quoted names and the names of functions in a server's message."""
    return quoted_names(words) + CALLED_NAME.findall(words)
