"""Hold the database that a stopped restore or recovery has loaded, so that accepting needs no second load.

It stays the stopped job's temporary database, which `jobs.undo.reconcile` drops once it is no longer held.
A later job with the same source, target and options swaps it in (`jobs.restore.held_swap`). A refresh's
database may be unscrubbed and a migration's goes stale, so neither is held.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any

from jobs.models import RestoreJob
from jobs.models.history import HOLD_HOURS
from jobs.target import private, sessions
from jobs.target.destination import DestinationSpec, drop_leftovers
from jobs.target.lock import TargetLock
from pgbr.invocation import command
from pgbr.postgres.client.connection.session import backend_pid
from pgbr.postgres.database_settings import printable, read_settings
from pgbr.util.text import format_bytes

SIZE = "SELECT pg_catalog.pg_database_size(%s::name)"


@dataclass(frozen=True)
class Held:
    """The column `held`: what a later job must know about the source, and the `note` in the job's error."""

    size: int
    note: str
    incomplete_tables: list[str]
    source_identifier: str
    source_name: str
    target_traits: list[str]

    def fits_target(self, lock: TargetLock) -> bool:
        """Return whether the target still has all that the held database has copied from it."""
        return set(self.target_traits).issubset(_target_traits(lock))


def _target_traits(lock: TargetLock) -> list[str]:
    """Return the target's owner and the names of its settings. Their values may be secret."""
    target = read_settings(lock.any_session, lock.name)
    if target is None:
        return []
    return [f"owner {printable(target.owner)}", *(setting.label for setting in target.settings.values())]


def hold_database(lock: TargetLock, row: RestoreJob, spec: DestinationSpec, name: str) -> dict[str, Any]:
    """Close the loaded database `name`, and return the value of the column `held`."""
    ((size,),) = lock.maintenance_session.execute(SIZE, [name])
    close_database(lock, name)
    note = (
        f'The loaded database "{name}" ({format_bytes(size)}) is held for {HOLD_HOURS} hours, so that a '
        f"re-run only has to swap it in. To drop it now, run `{command(f'undo {row.pk} --drop')}`."
    )
    return asdict(Held(size, note, list(spec.incomplete_tables), *spec.source, _target_traits(lock)))


def close_database(lock: TargetLock, name: str) -> None:
    session = lock.maintenance_session
    private.allow_connections(session, name, allowed=False)
    sessions.terminate_others(session, [name], backend_pid(session), ())


def find_holder(row: RestoreJob) -> RestoreJob | None:
    """Return the stopped job that holds the database which the job `row` would load, if there is one."""
    alike = RestoreJob.objects.filter(
        user=row.user_id,
        database=row.database_id,
        target_name=row.target_name,
        mode=row.mode,
        flags=row.flags,
        backup=row.backup_id,
        upload=row.upload_id,
        temporary_name__isnull=False,
    )
    for other in alike.order_by("-created_at"):
        if other.held_name and _recovered(other) == _recovered(row):
            return other
    return None


def _recovered(row: RestoreJob) -> list[object]:
    record = row.recovery_record
    return [record.server_id, record.source_database, record.at, record.before]


def release(row: RestoreJob) -> None:
    """Record that a job no longer holds its database. Whatever is left of it is then a leftover."""
    if row.held:
        row.error = (row.error or "").replace(f" {Held(**row.held).note}", "")
        row.held = None
        row.save(update_fields=["held", "error"])


def drop_held(lock: TargetLock, row: RestoreJob) -> str:
    """Drop the database that a job holds, and return a message."""
    release(row)  # If the drop is interrupted, upkeep completes it.
    drop_leftovers(lock, row.pk)
    name, row.temporary_name = row.temporary_name, None
    row.save(update_fields=["temporary_name"])
    return f"Dropped {name}."
