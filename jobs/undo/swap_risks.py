"""Stop an Undo or Redo of a swap that would change access or end replication, unless that is accepted."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import psycopg

from jobs.kinds import REFRESH
from jobs.restore.access_check.swapped import SwappedAccess
from jobs.restore.preflight.live_state import replication_risks
from jobs.risks.found import FoundRisk
from jobs.runtime.acceptance import RisksNotAccepted
from jobs.runtime.summaries import warnings_of
from jobs.target.lock import TargetLock
from jobs.target.undo_state import TargetJob, UndoAction, restore_options
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError
from pgbr.postgres.introspect.target import inspect_target
from pgbr.postgres.restore.flags import RestoreFlags


def require_accepted(lock: TargetLock, row: TargetJob, action: UndoAction, accepted: Sequence[str]) -> None:
    """Raise `RisksNotAccepted` for the risks of swapping a job's databases again.

    Reversing or repeating what the job itself did to logins' access is the purpose, and no risk.
    """
    risks = list(replication_risks(inspect_target(lock.any_session, None, lock.name), via_swap=True))
    try:
        flags = RestoreFlags() if row.kind is REFRESH else RestoreFlags.from_dict(restore_options(row))
        access = SwappedAccess(lock, row.kept_name or "", flags)
        if not access.is_reported(warnings_of(row), is_undo=action == "undo"):
            remedy = "Make the privileges and policies of both databases the same first."
            risks += [replace(risk, remedy=remedy) for risk in access.risks()]
    except ConnectionFailed:
        pass  # Undo must work even if a database accepts no connections, as the one that a refresh keeps.
    except PgToolsError as error:
        # Names in a SQL_ASCII database may never be readable, so trying again would not help.
        if not isinstance(error.__cause__, psycopg.errors.CharacterNotInRepertoire):
            message = f"pgbr could not compare the access in both databases: {str(error).rstrip('.')}."
            risks.append(FoundRisk("access-gained", message, remedy="Try again when no table is locked."))
    if any(risk.name not in accepted for risk in risks):
        raise RisksNotAccepted([replace(risk, accepted=risk.name in accepted) for risk in risks])
