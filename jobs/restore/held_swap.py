"""Finish a restore or recovery with the database that a stopped job holds (see `jobs.restore.held`)."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

import psycopg

from jobs.connections.metadata_database import is_own_database
from jobs.models import RestoreJob
from jobs.queue.job import Job
from jobs.restore.access_check.check import DID_NOT_FINISH
from jobs.restore.access_check.risks import GAINED, LOST
from jobs.restore.access_check.swapped import SwappedAccess
from jobs.restore.apply import note_target_unchanged
from jobs.restore.extensions.timescaledb import start_workers
from jobs.restore.held import Held, close_database, find_holder, release
from jobs.restore.last_check import decide_swap
from jobs.restore.loss_report import LossReport
from jobs.restore.preflight.run import blocking_findings
from jobs.restore.preflight.target_state import check_database, check_server
from jobs.restore.request import RestoreRequest
from jobs.restore.scrubbed_target import DataSource, check_scrubbed_target
from jobs.restore.suspect_backup import check_suspect_backup
from jobs.risks.table import Effect
from jobs.runtime.control import JobControl
from jobs.runtime.errors import first_line
from jobs.runtime.finding import record_risks
from jobs.runtime.interface import JobFailed, Outcome
from jobs.runtime.steps_left import record_steps_left
from jobs.runtime.summaries import warnings_of
from jobs.target import create, private
from jobs.target.commit import CommitUnknown
from jobs.target.destination import DestinationSpec, promote, save_history
from jobs.target.lock import TargetLock
from jobs.target.protection import protection_reason
from jobs.target.sequence_handover import SequenceHandover
from jobs.target.settings import apply_settings
from jobs.target.settings_plan import SettingsPlan
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.database_settings import read_settings
from pgbr.postgres.introspect.target import inspect_target


def swap_held(job: Job, request: RestoreRequest, lock: TargetLock, control: JobControl) -> Outcome | None:
    """Decide every risk again and swap the held database in. Return None if no job holds one that fits.

    If this fails, the database is still held.
    """
    holder = control.retry_on_outage(partial(find_holder, request.row))
    name = holder.held_name if holder else None
    settings = read_settings(lock.any_session, name) if name else None
    if not (holder and holder.held and name and settings):
        return None
    held = Held(**holder.held)
    if not held.fits_target(lock):
        return None
    spec = DestinationSpec(
        "replace",
        True,
        request.flags.keep_days,
        create.properties_of(lock.any_session, name),
        "",
        SettingsPlan(settings, privileges=True),
        sequences=SequenceHandover(lock, advances=bool(request.flags.advance_sequences)),
        incomplete_tables=held.incomplete_tables,
    )
    try:
        with note_target_unchanged(request.row, control):
            _check_target(request, held, lock, control)
            lock.reserve_for_swap()
            private.allow_connections(lock.maintenance_session, name, allowed=True)
            warnings = _decide(job, request, holder, name, spec, lock, control)
        columns = promote(lock, job, spec, control, name)
    except CommitUnknown:
        raise
    except JobFailed as failure:
        failure.args = (f"{failure} {held.note}",)
        raise
    finally:
        with suppress(psycopg.Error, PgToolsError, JobFailed):  # After the swap, no database has this name.
            close_database(lock, name)
        stopped_workers = start_workers(lock)
    control.retry_on_outage(partial(_hand_over, holder, request.row))
    warnings += [*(spec.sequences.warnings if spec.sequences else ()), *stopped_workers]
    record_steps_left(warnings, control.risks)
    outcome = Outcome(columns | {"warnings": warnings, "temporary_name": None})
    return LossReport(lock).add_after_swap(outcome, request.row)


def _check_target(request: RestoreRequest, held: Held, lock: TargetLock, control: JobControl) -> None:
    """Repeat the pre-flight checks whose result can have changed since the load."""
    read, inside, flags = control.retry_on_outage, lock.inside, request.flags
    facts = inspect_target(lock.any_session, inside, lock.name)
    target = (lock.conninfo, lock.name, facts.system_identifier, inside, lock.folder, read)
    is_own = inside is not None and is_own_database(inside, read)
    source_id = request.backup.database_id if request.backup else None
    source = DataSource(held.source_identifier, held.source_name, source_id)
    findings = [
        *check_server(facts, "replace", protected=protection_reason(*target) is not None, own=is_own),
        *check_database(facts, flags, "replace", plain=False, full=False),
        *check_scrubbed_target(*target, source),
    ]
    if request.backup:
        findings += read(partial(check_suspect_backup, request.backup, None, flags, "replace"))
    if blockers := blocking_findings(record_risks(findings, control.risks)):
        raise JobFailed(" ".join(finding.text for finding in blockers))


def _decide(
    job: Job,
    request: RestoreRequest,
    holder: RestoreJob,
    name: str,
    spec: DestinationSpec,
    lock: TargetLock,
    control: JobControl,
) -> list[str]:
    """Raise `RiskStop`, or save and return the warnings of a job that swaps the database `name` in."""
    # The target's settings and grants may have changed since they were copied.
    differences = apply_settings(lock, spec.settings, "replace", name)
    try:
        access = SwappedAccess(lock, name, request.flags)
    except PgToolsError as error:  # What the stopped job found must then be accepted.
        about_access = [f"{DID_NOT_FINISH} {first_line(error)}"]
        earlier = [risk for risk in holder.found_risks if risk.name in (GAINED, LOST)]
        control.risks.add(*(replace(risk, accepted=False) for risk in earlier))
    else:
        about_access = access.warnings()
        control.risks.add(*access.risks())
    for risk in holder.found_risks:
        if risk.effect == Effect.UNFINISHED:  # It concerns the loaded database, which has not changed.
            control.risks.add(replace(risk, accepted=False))
    reissued = decide_swap(lock, spec, name, control)
    warnings = list(dict.fromkeys([*about_access, *warnings_of(holder), *differences]))
    columns: dict[str, Any] = {
        "log": f"This job swapped in the database that job {holder.pk} had loaded.",
        "failed_statements": holder.failed_statements,
        "recovery": holder.recovery,
        "warnings": [*warnings, *reissued],
        "temporary_name": name,  # If this worker dies, upkeep then finds out whether the swap took place.
    }
    save_history(job, control, **columns, **control.risks.columns())
    return warnings


def _hand_over(holder: RestoreJob, row: RestoreJob) -> None:
    release(holder)
    RestoreJob.objects.filter(pk=holder.pk).update(temporary_name=None)
    row.refresh_from_db(fields=["kept_name", "landed_oid"])
