"""Doctor's search of the history for dumps that shared a snapshot on a standby that this can corrupt.

pgbr took such dumps up to 1.2.0. See `pgbr.postgres.known_bugs.STANDBY_SNAPSHOTS`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from itertools import chain

from django.db.models import Q

from dashboard.health.doctor.finding import warning
from jobs.migrate.transfer import PARALLEL, STAGED, recorded_method
from jobs.models import BackupJob, MigrationJob
from jobs.models.history import BASE_BACKUPS
from jobs.runtime.finding import Finding
from pgbr.postgres.dump.standby import MANIFEST_KEY
from pgbr.postgres.known_bugs import has_standby_snapshot_bug
from pgbr.postgres.versions import parse_version
from pgbr.util.text import format_utc, pluralize

SUBJECT = "standby dumps"
# A part of the warning that 1.2.0 stored with each job on an affected standby, even a failed one.
STORED_WARNING = "corrupt the standby's own data"
REMEDY = (
    "Unless you already have, update the standby, rebuild it from a healthy primary, and take new backups. "
    "If it was promoted, the primary is suspect, so keep the old primary and the earlier backups. See "
    "docs/upgrade.md."
)


def check_history() -> Iterator[Finding]:
    """Yield a warning for each database with such a backup or migration."""
    times: defaultdict[str, list[datetime]] = defaultdict(list)
    for name, created_at in chain(_unsafe_backups(), _unsafe_migrations()):
        times[name].append(created_at)
    for name, found in sorted(times.items()):
        message = (
            f"The history has {pluralize(len(found), 'dump')} that shared a snapshot on a standby, starting "
            f"at {format_utc(min(found))}. That standby may be corrupt, and so may its dumps and base "
            "backups since then."
        )
        yield warning(f"{SUBJECT} of {name!r}", message, REMEDY)


def _unsafe_backups() -> Iterator[tuple[str, datetime]]:
    # Manifests mention a standby since 1.1.0. For older ones, the database's last known state decides.
    is_older = Q(manifest__pgbr_version="1.0.0") | ~Q(manifest__has_key="pgbr_version")
    was_warned = Q(warnings__icontains=STORED_WARNING)
    dumps = BackupJob.objects.exclude(BASE_BACKUPS)
    of_standbys = dumps.filter(
        Q(manifest__has_key=MANIFEST_KEY) | was_warned | is_older & Q(database__facts__in_recovery=True)
    )
    counted_rows = Q(manifest__fingerprint__has_key="kinds", manifest__fingerprint__own_snapshot__isnull=True)
    shared = of_standbys.filter(counted_rows | Q(manifest__flags__jobs__gt=1))
    for name, at, version in shared.values_list("database_name", "created_at", "manifest__server_version"):
        if _is_affected(version):
            yield name, at
    yield from dumps.filter(was_warned, manifest__isnull=True).values_list("database_name", "created_at")


def _unsafe_migrations() -> Iterator[tuple[str, datetime]]:
    rows = MigrationJob.objects.filter(baseline__state__is_standby=True).select_related("source_database")
    for row in rows:
        method = recorded_method(row)
        if method != STAGED and not method.startswith(PARALLEL):
            continue
        # A migration does not record its source's version, so the last known one stands in for it.
        facts = row.source_database.facts if row.source_database else None
        if STORED_WARNING in str(row.warnings) or _is_affected((facts or {}).get("version")):
            yield row.source_database_name, row.created_at


def _is_affected(server_version: object) -> bool:
    version = parse_version(server_version)
    return version is not None and has_standby_snapshot_bug(version)
