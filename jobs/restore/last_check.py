"""Decide a job's risks just before the swap. The target has been in use since the pre-flight checks."""

from __future__ import annotations

from contextlib import suppress

from jobs.restore.preflight.live_state import (
    REPLICATION_STOPS,
    ROWS_MISSING,
    missing_rows_risks,
    replication_risks,
)
from jobs.risks.found import FoundRisk
from jobs.runtime.control import JobControl
from jobs.target.destination import DestinationSpec
from jobs.target.lock import TargetLock
from pgbr.postgres.client.errors import ConnectionFailed
from pgbr.postgres.introspect.target import inspect_target
from pgbr.util.text import join_names


def decide_swap(lock: TargetLock, spec: DestinationSpec, incoming: str, control: JobControl) -> list[str]:
    """Raise `RiskStop` unless the database `incoming` may become the target. Check its access first.

    Return the warnings about IDs that may be issued again.
    """
    risks = control.risks
    if spec.mode != "new":
        risks.discard(REPLICATION_STOPS)
        risks.add(*replication_risks(inspect_target(lock.any_session, None, lock.name), via_swap=True))
    if spec.incomplete_tables:
        with suppress(ConnectionFailed), lock.open_session(lock.name) as inside:
            risks.discard(ROWS_MISSING)
            risks.add(*missing_rows_risks(inside, lock.name, spec.incomplete_tables))
    reissued = spec.sequences.compare(incoming) if spec.sequences else []
    if spec.sequences and (stuck := spec.sequences.stuck):
        message = f"These sequences cannot be advanced, and issue IDs again: {join_names(stuck)}."
        risks.add(FoundRisk("ids-reissued", message, stuck))
    control.check()
    risks.decide()
    return reissued
