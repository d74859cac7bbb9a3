"""The requirements of a server's recoveries: build features of PostgreSQL, and preloaded libraries.

`PitrServer.recovery_needs` maps each need to the time at which the source stopped having it, or to None. A
need outlives the setting that caused it, because the stored WAL still depends on it.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping
from datetime import datetime

from django.utils import timezone

from jobs.models import Database, WorkerProcess
from jobs.models.base import Queue
from jobs.models.pitr import PitrServer
from jobs.models.worker import UPKEEP
from jobs.pitr.windows import complete_bases
from jobs.runtime.finding import Finding
from jobs.runtime.programs import recovery_features
from pgbr.invocation import command
from pgbr.postgres.client.connection.session import Session, decode_name, read_only_transaction
from pgbr.postgres.servers.server_tools import download_advice
from pgbr.postgres.versions import UNCONFIRMED_DOWNLOADS
from pgbr.util.text import format_names

# The build feature that each need stands for.
FEATURES = {
    "wal_compression = lz4": "lz4",
    "wal_compression = zstd": "zstd",
    "default_toast_compression = lz4": "lz4",
    "ICU databases": "ICU",
}
RESOURCE_MANAGER = "resource manager "  # Its name follows.
MAX_NEEDS = 50
# Every role may read all of this. Databases and roles can have their own compression.
FEATURES_QUERY = """
SELECT name || ' = ' || setting FROM pg_settings
    WHERE name IN ('wal_compression', 'default_toast_compression')
UNION SELECT replace(lower(entry), '=', ' = ') FROM pg_db_role_setting, unnest(setconfig) AS entry
    WHERE split_part(entry, '=', 1) IN ('wal_compression', 'default_toast_compression')
UNION SELECT 'ICU databases' FROM pg_database AS d WHERE to_jsonb(d) ->> 'datlocprovider' = 'i'
"""
MANAGERS_QUERY = "SELECT rm_name FROM pg_get_wal_resource_managers() WHERE NOT rm_builtin"
MAY_LIST_MANAGERS = "SELECT has_function_privilege(to_regproc('pg_get_wal_resource_managers'), 'EXECUTE')"


def read_needs(conn: Session) -> set[str]:
    """Return the current needs of a connection's server. Raise `QueryFailed`."""
    with read_only_transaction(conn):
        found = {decode_name(need) for (need,) in conn.execute(FEATURES_QUERY)} & FEATURES.keys()
        if conn.execute(MAY_LIST_MANAGERS).fetchall()[0][0]:  # It is null before PostgreSQL 15.
            names = [decode_name(name)[:100] for (name,) in conn.execute(MANAGERS_QUERY).fetchmany(MAX_NEEDS)]
            found |= {RESOURCE_MANAGER + name for name in names if name.isprintable()}
    return found


def updated_needs(recorded: Mapping[str, str | None], current: Collection[str]) -> dict[str, str | None]:
    """Return the next value of `PitrServer.recovery_needs`."""
    now = timezone.now().isoformat()
    ended = {need: until or now for need, until in recorded.items() if need not in current}
    return dict.fromkeys(current) | dict(list(ended.items())[:MAX_NEEDS])


def needs_of(server: PitrServer) -> set[str]:
    """Return the needs of the source and of everything that is stored from it."""
    # For an imported server, only the base backups' manifests can tell.
    bases = list(
        complete_bases(server).values_list(
            "backup__created_at", "backup__manifest__settings__wal_compression"
        )
    )
    if not (bases or server.enabled):
        return set()
    found = {f"wal_compression = {method}" for _, method in bases} & FEATURES.keys()
    oldest = min((started for started, _ in bases), default=timezone.now())
    return found | {
        need
        for need, until in server.recovery_needs.items()
        if until is None or datetime.fromisoformat(until) >= oldest
    }


def missing_features(needs: Collection[str], major: int | None) -> Finding | None:
    """Return a warning if a worker's programs were built without a feature that recoveries need."""
    wanted = {need: feature for need, feature in FEATURES.items() if need in needs}
    if not wanted or major is None:
        return None
    lacking = {
        host: missing
        for host, features in _features_by_host(major).items()
        if (missing := set(wanted.values()) - set(features))
    }
    if not lacking:
        return None
    missing = set[str]().union(*lacking.values())
    uses = " and ".join(need for need, feature in wanted.items() if feature in missing)
    return Finding(
        "warn",
        f"Recoveries need PostgreSQL {major} with {format_names(missing)}",
        f"The server has or had {uses}, which PostgreSQL {major} on {format_names(sorted(lacking))} was "
        "built without. Recoveries and drills that need it fail there.",
        f"Install the package postgresql-{major} (Debian, Ubuntu), postgresql{major}-server (Fedora, RHEL), "
        f"postgresql{major} (Alpine) or postgresql@{major} (Homebrew) on each worker. If it is in an unusual "
        "directory, add that to PGBR_PG_BIN.",
    )


def missing_libraries(
    needs: Collection[str], settings: Mapping[str, str], subject: PitrServer | Database
) -> Finding | None:
    """Return a warning if the WAL can have an extension's records, and no library is named to replay them.

    `settings` are the recovery settings, and `subject` is the server, or a database before it is enabled.
    """
    managers = sorted(each.removeprefix(RESOURCE_MANAGER) for each in needs if each not in FEATURES)
    if not managers or "shared_preload_libraries" in settings:
        return None
    arguments = shlex.quote(subject.name) + (" --no-enable" if isinstance(subject, PitrServer) else "")
    return Finding(
        "warn",
        "Recoveries need a preloaded library",
        f"The server has or had custom WAL resource managers: {format_names(managers)}. Their records can be "
        "replayed only with the library that defines them.",
        "Install the library on each worker, and name it as shared_preload_libraries in the recovery "
        f"settings: `{command('pitr enable')} {arguments} --recovery-setting "
        "shared_preload_libraries=LIBRARY`. If it writes no WAL, set an empty value.",
    )


def check_needs(
    needs: Collection[str], major: int | None, settings: Mapping[str, str], subject: PitrServer | Database
) -> Iterator[Finding]:
    """Yield the warnings of `missing_features` and `missing_libraries`."""
    yield from filter(None, [missing_features(needs, major), missing_libraries(needs, settings, subject)])


def check_programs(major: int) -> Iterator[Finding]:
    """Refuse a version whose programs no host has or can count on, because its slot would only retain WAL."""
    reported = WorkerProcess.objects.filter(role=UPKEEP).values_list("facts__recovery_features", flat=True)
    if major not in UNCONFIRMED_DOWNLOADS or str(major) in recovery_features():
        return
    if not any(isinstance(features, dict) and str(major) in features for features in reported):
        title = f"The programs of PostgreSQL {major} are not installed"
        yield Finding("stop", title, "pgbr needs them to receive the WAL.", download_advice(major))


def _features_by_host(major: int) -> dict[str, list[str]]:
    """Return the features that the workers for recoveries have reported, or else those of this host."""
    hosts = WorkerProcess.objects.filter(role=Queue.RESTORE).values("host")
    rows = WorkerProcess.objects.filter(role=UPKEEP, host__in=hosts).order_by("heartbeat_at")
    reported = {
        host: features[str(major)]
        for host, features in rows.values_list("host", "facts__recovery_features")
        if isinstance(features, dict) and str(major) in features
    }
    return reported or {"this host": recovery_features().get(str(major), [])}
