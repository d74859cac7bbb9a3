"""Classify drill failures as the fault of the backup or of the environment, and record them.

Each error is the one-line message of a failed statement. pg_restore does not report SQLSTATE codes, so errors
are classified by their text.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from uuid import UUID

from django.db.models.functions import Now

from jobs.catalog import copies
from jobs.catalog.artifact import ArtifactCorrupt, VerifyingReader, backup_artifacts
from jobs.models import BackupJob, RestoreJob
from jobs.models.history import Proof
from jobs.pgtools.errors import DamagedArchive, ToolFailed, UnknownContent
from jobs.pgtools.restore.error_parser import SERVER_ERROR
from jobs.pgtools.restore.hints import with_restore_hint
from jobs.pgtools.script.errors import ScriptError, ScriptFailed
from jobs.processors.base import HandBack, JobFailed
from jobs.processors.control import JobControl
from jobs.processors.errors import as_job_failure
from jobs.queue import finish
from jobs.queue.job import Job
from jobs.restore.apply import RestoreIncomplete
from jobs.restore.processor import mark_damaged_on_error
from jobs.storage.base import StoreError

# Server and connection failures that do not depend on the backup (SQLSTATE classes 08, 53 and 57). They are
# matched by text, because pg_restore does not report SQLSTATE codes.
SERVER_FAILURE = re.compile(
    r"terminating connection|server closed the connection|connection (?:to (?:the )?server|was lost)|"
    r"could not (?:send|receive) data|SSL (?:SYSCALL )?error|SSL connection has been closed|"
    r"canceling statement|No space left on device|could not extend file|out of (?:shared )?memory"
)
WORKER_LOST = re.compile(r"a worker process died unexpectedly|could not write to the communication channel")

# A drill restores as an unprivileged role (see `prepare_sandbox`). Errors about objects that need a
# superuser, or that the temporary server lacks, say nothing about the backup.
SANDBOX_LIMITATION = re.compile(
    r"permission denied|(?:must be|only) (?:a )?superuser|must be owner|must be able to SET ROLE|"
    r"could not create locale|could not access file|could not open \S+ file|"
    r'unrecognized configuration parameter|(?:role|tablespace) "[^"]*" does not exist|'
    r'collation "[^"]*" for encoding'
)
# Features that depend on how PostgreSQL was built (ICU, libxml, lz4) or on data installed on the host.
MISSING_FEATURE = re.compile(
    r"not supported (?:in|by) this build|requires the server to be built with|unsupported XML feature|"
    r"compression method \w+ not supported|could not open collator|ICU locale|"
    r'text search \w+ "pg_catalog\.[^"]*" does not exist|time zone "[^"]*" not recognized'
)
PARTITION_BOUNDS = re.compile(
    r"partition constraint|no partition of relation|empty range bound|would overlap partition"
)
CHECK_VIOLATION = re.compile(r'violates check constraint "([^"]*)"')
MISSING_KEY = re.compile(r'violates foreign key constraint.* is not present in table "([^"]*)"')
LOADS_ROWS = re.compile(r"^TABLE DATA |^line \d+: (?:COPY|INSERT) ")
# Rows that any server would reject (SQLSTATE classes 22 and 23). These messages include the row's values,
# which can contain any text.
BAD_ROWS = re.compile(
    r"violates (?:unique|check|not-null|foreign key|exclusion|partition) constraint|is violated by|"
    r"could not create (?:unique index|exclusion constraint)|invalid (?:input|byte sequence)|"
    r"value too long|missing data for column|extra data after"
)
MISSING_OBJECT = re.compile(r": ([^:]*) does not exist")
OBJECT_NAME = re.compile(r'"([^"]+)"|([\w$.]+)\(')


class DrillInconclusive(JobFailed):
    """The drill could not be completed, which says nothing about the backup."""


class DrillFailed(JobFailed):
    """The restored database differs from what was dumped."""


BACKUP_ERRORS = (DrillFailed, ArtifactCorrupt, DamagedArchive, UnknownContent, ScriptError, RestoreIncomplete)


def require_no_server_failure(errors: Iterable[str]) -> None:
    """Raise `DrillInconclusive` if any statement failed because of a server or connection failure."""
    for error in errors:
        if SERVER_FAILURE.search(error) and not BAD_ROWS.search(error):
            raise DrillInconclusive(
                with_restore_hint(f"The drill was interrupted, so the backup was not tested: {error}")
            )


def is_backup_at_fault(error: BaseException | None) -> bool:
    """Return whether a drill's error was caused by the backup rather than by the environment.

    It was not if a storage or server was unreachable, a disk was full or a tool was killed.
    """
    causes = []
    while error is not None:
        causes.append(error)
        error = error.__cause__
    inconclusive = any(isinstance(cause, DrillInconclusive) for cause in causes)
    return not inconclusive and any(map(_is_backup_error, causes))


def _is_backup_error(error: BaseException) -> bool:
    if isinstance(error, ToolFailed):
        return not (
            error.killed_by_signal or _lost_parallel_worker(error.log) or SERVER_FAILURE.search(error.log)
        )
    if isinstance(error, ScriptFailed):
        return not SERVER_FAILURE.search(error.reason)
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


def save_drill_result(job: Job, backup: BackupJob, proof: Proof, seconds: float | None = None) -> None:
    """Save a drill's result on the job and the backup. `seconds` is the duration of the restore.

    Call this in a transaction that holds the job's claim.
    """
    RestoreJob.objects.filter(id=job.id).update(proof=proof)
    BackupJob.objects.filter(id=backup.id).update(proof=proof, proof_at=Now(), restore_seconds=seconds)


def _save_failure(job: Job, backup: BackupJob) -> None:
    with finish.lock_claim(job):
        save_drill_result(job, backup, Proof.FAILED)


def _good_copy_ids(backup: BackupJob, control: JobControl) -> set[UUID]:
    return {copy.id for copy in control.retry_on_outage(lambda: copies.good_copies(backup))}


def _verify_copies(backup: BackupJob, control: JobControl) -> None:
    """Checksum a backup's copies in restore order until one is intact, marking the corrupt ones."""
    for stored in control.retry_on_outage(lambda: backup_artifacts(backup)):
        try:
            with mark_damaged_on_error(stored, control):
                VerifyingReader(stored, control.stopped).read_all()
        except StoreError:
            control.check()
        else:
            return


def classify_errors(
    errors: Sequence[str], *, lacks_extensions: bool, locale_dependent: Collection[str] = ()
) -> tuple[list[str], list[str]]:
    """Split errors into those caused by the drill's environment and those caused by the backup.

    The objects of a missing extension are unknown, so if one is missing, only invalid rows count against the
    backup. `locale_dependent` names the constraints and partitioned tables affected by a substituted locale.
    """
    excused, backup_errors = list[str](), list[str]()
    for error in errors:
        unavailable = lacks_extensions or SANDBOX_LIMITATION.search(error) or MISSING_FEATURE.search(error)
        is_gap = (
            ((unavailable or _follows_from_excused(error, excused)) and not BAD_ROWS.search(error))
            or _is_caused_by_locale(error, locale_dependent)
            or _references_unloaded_table(error, excused)
        )
        (excused if is_gap else backup_errors).append(error)
    return excused, backup_errors


def is_mentioned(name: str, errors: Sequence[str]) -> bool:
    """Return whether any error contains `name` as a whole word, quoted or not."""
    whole = re.compile(r"(?<!\w)" + re.escape(name.replace('"', "")) + r"(?!\w)")
    return any(whole.search(error.replace('"', "")) for error in errors)


def _is_caused_by_locale(error: str, locale_dependent: Collection[str]) -> bool:
    if check := CHECK_VIOLATION.search(error):
        return check[1] in locale_dependent
    return bool(locale_dependent and PARTITION_BOUNDS.search(error))


def _references_unloaded_table(error: str, excused: Sequence[str]) -> bool:
    """Return whether a foreign key failed because the rows it references could not be loaded here."""
    key = MISSING_KEY.search(error)
    return bool(key and is_mentioned(key[1], [other for other in excused if LOADS_ROWS.search(other)]))


def _follows_from_excused(error: str, excused: Sequence[str]) -> bool:
    """Return whether a restore error is only a consequence of an earlier, environment-caused one.

    That is the case if it is about a missing object that one of the `excused` errors failed to create. This
    is assumed if the missing object has no name, as with an operator.
    """
    missing = MISSING_OBJECT.search(error)
    if not (missing and excused):
        return False
    names = [quoted or called for quoted, called in OBJECT_NAME.findall(missing[1])]
    return not names or any(is_mentioned(name, excused) for name in names)
