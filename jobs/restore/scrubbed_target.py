"""Keep unscrubbed data out of a database that a schedule refreshes with scrub SQL."""

from __future__ import annotations

import shlex
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from uuid import UUID

from jobs.connections.metadata_database import QueryRunner
from jobs.models import BackupJob, Database
from jobs.risks.found import FoundRisk
from jobs.runtime.finding import Finding
from jobs.target.protection import GuardedDatabase, find_by_address, find_target, load_guarded
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session


@dataclass(frozen=True)
class DataSource:
    """The database that a job's data comes from, as far as that is known. Nothing is known of an upload."""

    system_identifier: str = ""
    name: str = ""
    database_id: UUID | None = None

    @classmethod
    def of_backup(cls, backup: BackupJob | None) -> DataSource:
        if backup is None:
            return cls()
        match backup.manifest_dict:
            case {"database": {"system_identifier": str(identifier), "dbname": str(name)}}:
                return cls(identifier, name, backup.database_id)
        return cls(database_id=backup.database_id)


def check_scrubbed_target(
    conninfo: Conninfo,
    name: str,
    system_identifier: str,
    inside: Session | None,
    folder: Path,
    read: QueryRunner,
    source: DataSource,
) -> list[Finding]:
    """Return a risk if the database `name` would get unscrubbed data. See `protection_reason`."""
    target = find_target(read(_load_targets), conninfo, name, system_identifier, inside, folder)
    risks = read(partial(_risks, target, system_identifier, source)) if target else []
    return [Finding.of_risk(risk) for risk in risks]


def unscrubbed_by_address(conninfo: Conninfo, owner_id: int) -> list[FoundRisk]:
    """Return that risk for any other database's data, comparing only addresses.

    Without a login to the target, a user may learn only of the schedules of their own databases.
    """
    own = [one for one in _load_targets() if one.row.user_id == owner_id]
    target = find_by_address(own, conninfo, conninfo.dbname)
    return _risks(target, "", DataSource()) if target else []


def _load_targets() -> list[GuardedDatabase]:
    return load_guarded(Database.objects.filter(refreshed_by__refresh_sql__gt="").distinct())


def _risks(target: GuardedDatabase, system_identifier: str, source: DataSource) -> list[FoundRisk]:
    """Return a risk unless the data is the target's own. Any other may be a copy of production."""
    is_same_server = bool(system_identifier) and source.system_identifier == system_identifier
    if source.database_id == target.row.pk or (is_same_server and source.name == target.name):
        return []
    names = target.row.refreshed_by.exclude(refresh_sql="").order_by("name").values_list("name", flat=True)
    return [
        FoundRisk(
            "unscrubbed-data",
            f'The database "{target.name}" holds scrubbed data, and this data would not be scrubbed. '
            f"It is the refresh target of the schedule {name!r}.",
            remedy=f"To refresh it, run `{command('schedule run')} {shlex.quote(name)}`. Otherwise select "
            "another target, or one of this database's own backups.",
        )
        for name in names[:1]
    ]
