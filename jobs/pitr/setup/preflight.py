"""The checks that a server must pass before point-in-time recovery is enabled. They change nothing."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import timedelta

from croniter import croniter

from jobs.catalog.encryption import missing_key_warning
from jobs.catalog.storages import destination_error
from jobs.connections.conninfo import conninfo_for
from jobs.connections.metadata_database import own_identity
from jobs.databases.memberships import current_role, grant_advice, joinable_owners, unjoined_owners
from jobs.databases.registration import interactive_session
from jobs.errors import Conflict
from jobs.models import Database
from jobs.models.pitr import PitrServer
from jobs.pitr import standby
from jobs.pitr.base_backup.lineage import SUMMARIZE_ADVICE
from jobs.pitr.recovery.replay_programs import Wal, check_pairing
from jobs.pitr.recovery.server_requirements import check_needs, check_programs, read_needs
from jobs.pitr.recovery.settings import preloaded_libraries
from jobs.pitr.servers import repairable_neighbors, server_for
from jobs.pitr.setup.options import STORAGE_ADVICE, PitrSettings, default_storage_for
from jobs.pitr.source import slot
from jobs.pitr.source.source_facts import SourceFacts, read_facts
from jobs.pitr.unsafe_incrementals import update_needed
from jobs.runtime.finding import Finding
from jobs.runtime.request_limits import CONNECT_SECONDS, work_directory
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError, PoolerDetected
from pgbr.postgres.versions import NEWEST_MAJOR, OLDEST_MAJOR, parse_version
from pgbr.util.text import format_duration, format_names, pluralize

RELOAD = "SELECT pg_reload_conf();"
SET_LIMIT = "ALTER SYSTEM SET max_slot_wal_keep_size = '10GB';"
LIMIT_SQL = f"{SET_LIMIT} {RELOAD}"
USE_DUMPS = "Use scheduled backups for this server."
POOLER = Finding(
    "stop",
    "The connection goes through a pooler or proxy",
    "Base backups and WAL need a replication connection to the server itself.",
    "Use the server's direct address in the database's URL.",
)


class SkippedIncrementals(Finding):
    """The finding that pgbr avoids a bug of the server's release by taking only full base backups."""


class PreflightFailed(Conflict):
    """The server cannot be used as it is. `findings` has the reasons, each with its fix."""

    def __init__(self, findings: list[Finding]) -> None:
        super().__init__(
            "\n".join(["Point-in-time recovery cannot be enabled.", *(f.text for f in findings)])
        )
        self.findings = findings


@dataclass(frozen=True)
class Inspection:
    """The result of the checks. `facts` is None if the server could not be read.

    `twin` is an enabled server that the database turned out to be on, although its address is not known yet.
    """

    findings: list[Finding]
    facts: SourceFacts | None = None
    twin: PitrServer | None = None

    def require_passed(self) -> SourceFacts:
        """Return the facts, or raise `PreflightFailed`."""
        stops = [each for each in self.findings if each.level == "stop"]
        if stops or self.facts is None:
            raise PreflightFailed(stops)
        return self.facts


def check(database: Database, settings: PitrSettings) -> list[Finding]:
    """Connect to a database's server and return the findings, worst first. A failure is a finding too.

    The caller must have checked that the user is a superuser.
    """
    return inspect(database, settings, server_for(database)).findings


def inspect(database: Database, settings: PitrSettings, server: PitrServer | None) -> Inspection:
    """Run the checks for `server`, which is None if the database's server has no row yet."""
    try:
        conninfo = conninfo_for(database)
        neighbors = _neighbors_of_role(database, conninfo.user)
        with interactive_session(conninfo) as conn:
            facts, needs = read_facts(conn), read_needs(conn)
            role = current_role(conn)
            owners = unjoined_owners(conn, neighbors)
            joinable = joinable_owners(conn, neighbors)
    except PoolerDetected:
        return Inspection([POOLER])
    except (PgToolsError, CannotDecrypt) as error:
        return Inspection([Finding("stop", "The server could not be checked", str(error))])
    if twin := _find_twin(facts, server):
        detail = f"This is another address of the server {twin.name}, whose settings stay as they are."
        return Inspection([Finding("ok", "Point-in-time recovery is already enabled", detail)], facts, twin)
    storage = settings.storage or (server.storage if server else default_storage_for(database))
    if refusal := destination_error(storage, STORAGE_ADVICE):
        return Inspection([Finding("stop", "There is no storage for the WAL", refusal)], facts)
    own_slot = server.slot_name if server else ""
    found = list(_obstacles(facts))
    if not found:
        found += _capacity(facts, has_slot=own_slot in facts.slots)
        found += _access(conninfo, facts, has_sender=int(facts.settings["max_wal_senders"]) > facts.senders)
        if facts.managed_service and any(each.level == "stop" for each in found):
            found.insert(0, _managed(facts))
        found += [wal_limit(facts, settings), *_incrementals(facts, settings), *_cautions(facts, own_slot)]
        found += [*standby.findings(facts), *check_programs(facts.major)]
        found += check_needs(needs, facts.major, settings.recovery_settings, database)
        version = parse_version(facts.version)
        libraries = preloaded_libraries(settings.recovery_settings)
        found += check_pairing(Wal(version, None if facts.in_recovery else version, needs, libraries))
        if owners and not facts.in_recovery:
            found.append(_missing_membership(role, owners, joinable))
        if storage and missing_key_warning(storage):
            found.append(_missing_key(storage.name))
    return Inspection(sorted(found, key=lambda each: ("stop", "warn", "ok").index(each.level)), facts)


def wal_limit(facts: SourceFacts, settings: PitrSettings) -> Finding:
    """Check that the server limits the WAL that a slot retains."""
    megabytes = int(facts.settings["max_slot_wal_keep_size"])
    if megabytes >= 0:
        return Finding("ok", f"The server keeps at most {_as_setting(megabytes)} of WAL for a slot")
    title = "max_slot_wal_keep_size is unlimited"
    detail = "While pgbr is down, its replication slot can fill the server's disk."
    remedy = (
        f"As a PostgreSQL superuser, set a limit that the disk can hold, one statement at a time: {LIMIT_SQL}"
    )
    if settings.allow_unlimited_wal:
        return Finding("warn", title, detail, remedy)
    accept = "To accept that risk, use `--allow-unlimited-wal`."
    return Finding("stop", title, f"{detail} {accept}", remedy)


def _as_setting(megabytes: int) -> str:
    """Format a size as PostgreSQL's SHOW does, whose units are powers of 1024."""
    for unit, size in (("TB", 2**20), ("GB", 2**10)):
        if megabytes and megabytes % size == 0:
            return f"{megabytes // size}{unit}"
    return f"{megabytes}MB"


def _find_twin(facts: SourceFacts, server: PitrServer | None) -> PitrServer | None:
    """Return the other enabled server that is this very server. A clone can have copied even the slot."""
    same = PitrServer.objects.filter(enabled=True, system_identifier=facts.system_identifier)
    for other in same.exclude(system_identifier=""):
        if other != server and other.database is not None:
            with suppress(PgToolsError, CannotDecrypt), slot.session(conninfo_for(other.database)) as conn:
                if read_facts(conn).is_same_server(facts):
                    return other
    return None


def _obstacles(facts: SourceFacts) -> Iterator[Finding]:
    """Yield the findings that make all other advice pointless."""
    if not OLDEST_MAJOR <= facts.major <= NEWEST_MAJOR:
        supported = f"Point-in-time recovery supports versions {OLDEST_MAJOR} to {NEWEST_MAJOR}."
        yield Finding("stop", f"PostgreSQL {facts.major} is not supported", supported, USE_DUMPS)


def _incrementals(facts: SourceFacts, settings: PitrSettings) -> Iterator[Finding]:
    """Check that a server that supports incrementals has the fixes and the WAL summaries that they need."""
    if not settings.incremental_cron or "summarize_wal" not in facts.settings:
        return
    if update := update_needed(facts.version):
        yield SkippedIncrementals(
            "warn", "Scheduled incremental base backups are skipped", update.detail, update.remedy
        )
        return
    if facts.settings["summarize_wal"] == "off":
        yield Finding(
            "warn",
            "summarize_wal is off",
            "Scheduled incremental base backups are skipped without it. Full ones are not affected.",
            SUMMARIZE_ADVICE,
        )
    kept, days = timedelta(minutes=int(facts.settings["wal_summary_keep_time"])), _summary_days(settings)
    if kept and kept < timedelta(days=days):
        yield Finding(
            "warn",
            f"wal_summary_keep_time is only {format_duration(kept.total_seconds())}",
            "An incremental needs the WAL summaries since the previous base backup. Without them, pgbr takes "
            "a full one.",
            f"As a PostgreSQL superuser, run: ALTER SYSTEM SET wal_summary_keep_time = '{days}d'; {RELOAD}",
        )


def _summary_days(settings: PitrSettings) -> int:
    """Return a day more than the longest time from a base backup to one of the next 100 incrementals."""
    longest = 0.0
    with suppress(ValueError):  # `schedules.pitr_schedules` reports an invalid expression.
        runs, expressions = (
            croniter(settings.incremental_cron),
            (settings.base_backup_cron, settings.incremental_cron),
        )
        for at in [runs.get_next(float) for _ in range(100)]:
            longest = max(longest, at - max(croniter(each, at).get_prev(float) for each in expressions))
    return int(longest // 86400) + 1


def _capacity(facts: SourceFacts, *, has_slot: bool) -> Iterator[Finding]:
    """Check for one slot and one WAL sender for streaming, and a slot and two senders for base backups."""
    if facts.settings["wal_level"] == "minimal":
        yield Finding(
            "stop",
            "wal_level is minimal",
            "At this level, the WAL does not contain every change.",
            "As a PostgreSQL superuser, run this and restart the server: ALTER SYSTEM SET wal_level = "
            "replica;",
        )
    for setting, noun, used, for_backups in (
        ("max_replication_slots", "replication slot", len(facts.slots), 1),
        ("max_wal_senders", "WAL sender", facts.senders, 2),
    ):
        free = int(facts.settings[setting]) - used
        if free < for_backups + (0 if has_slot else 1):
            yield Finding(
                "stop",
                f"The server has {pluralize(max(free, 0), f'free {noun}')}",
                f"pgbr needs one for streaming, and {for_backups} more during each base backup.",
                "As a PostgreSQL superuser, run this and restart the server: "
                f"ALTER SYSTEM SET {setting} = {max(used + 4, 10)};",
            )


def _access(conninfo: Conninfo, facts: SourceFacts, *, has_sender: bool) -> Iterator[Finding]:
    """Check the role and pg_hba.conf. The server checks that file first, so both can be reported at once."""
    if not facts.may_replicate:
        remedy = f"As a PostgreSQL superuser, run: ALTER ROLE {facts.role} REPLICATION;"
        yield Finding("stop", f"The role {facts.role} lacks the REPLICATION privilege", remedy=remedy)
    if not facts.system_identifier:
        remedy = (
            f"As a PostgreSQL superuser, run: GRANT EXECUTE ON FUNCTION pg_control_system() TO {facts.role};"
        )
        yield Finding("stop", "The server's system identifier cannot be read", remedy=remedy)
    if facts.is_proxied:  # Even a pooler that passes replication on would not know pg_basebackup's database.
        yield POOLER
        return
    error = _replication_error(conninfo)
    if not error:
        yield Finding("ok", f"PostgreSQL {facts.major} accepts replication connections from {facts.role}")
    elif "pg_hba.conf" in error:
        yield Finding(
            "stop",
            "pg_hba.conf does not allow a replication connection",
            'The database name "all" does not include replication. Workers on other hosts need a line each.',
            f"Add the line `{hba_line(conninfo, facts)}` above any that rejects it, and run: {RELOAD}",
        )
    elif facts.may_replicate and has_sender:
        yield Finding("stop", "The server refused a replication connection", error)


def _replication_error(conninfo: Conninfo) -> str:
    physical = replace(conninfo, options={**conninfo.options, "replication": "true"})
    try:
        with work_directory("session") as folder:
            physical.with_connect_timeout(CONNECT_SECONDS).connect(folder, "pgbr").close()
    except ConnectionFailed as error:
        return str(error)
    return ""


def hba_line(conninfo: Conninfo, facts: SourceFacts) -> str:
    """Return the pg_hba.conf line that lets this connection's role replicate from this host."""
    role = f'"{facts.role}"' if facts.role == "replication" else facts.role
    method = "md5" if facts.settings.get("password_encryption") == "md5" else "scram-sha-256"
    if not facts.client_address:
        return f"local replication {role} {method if conninfo.password else 'peer'}"
    if facts.uses_tls and conninfo.cert_pem and not conninfo.password:
        method = "cert"
    address = f"{facts.client_address}/{128 if ':' in facts.client_address else 32}"
    return f"{'hostssl' if facts.uses_tls else 'host'} replication {role} {address} {method}"


def _managed(facts: SourceFacts) -> Finding:
    return Finding(
        "stop",
        f"The server appears to be on {facts.managed_service}",
        "Managed services do not allow physical replication, which rules out point-in-time recovery by pgbr.",
        "Use the service's own point-in-time recovery, and pgbr's scheduled backups. The fixes that follow "
        "apply only if you run the server yourself.",
    )


def _neighbors_of_role(database: Database, role: str) -> list[str]:
    """Return the names in PostgreSQL of the server's other databases that pgbr reaches as `role`."""
    return [conninfo.dbname for _, conninfo in repairable_neighbors(database) if conninfo.user == role]


def _missing_membership(role: str, owners: list[str], joinable: list[str]) -> Finding:
    grant = grant_advice(joinable, role) if joinable else ""
    others = [name for name in owners if not (grant and name in joinable)]
    owner_url = f"For {format_names(others)}, add the database again under another name with the owner's URL."
    return Finding(
        "warn",
        f"The role {role} is not a member of {format_names(owners)}",
        "It can stream the WAL, but cannot repair or recover what other roles own.",
        f"{owner_url} {grant}".strip() if others else grant,
    )


def _missing_key(storage: str) -> Finding:
    return Finding(
        "warn",
        f"pgbr stores no private key for the storage {storage}",
        "Recoveries will ask for the key, and scheduled drills are skipped.",
        "To allow drills, store the key on the storage's encryption page.",
    )


def _cautions(facts: SourceFacts, own_slot: str) -> Iterator[Finding]:
    if not (facts.may_create_databases or facts.in_recovery):
        yield Finding(
            "warn",
            f"The role {facts.role} lacks the CREATEDB privilege",
            "A recovery needs it to create or replace a database here.",
            f"As a PostgreSQL superuser, run: ALTER ROLE {facts.role} CREATEDB;",
        )
    for name in facts.slots:
        if slot.is_permanent_name(name) and name != own_slot:
            yield Finding(
                "warn",
                f"The server has another replication slot of pgbr, {name}",
                "It belongs to another pgbr instance, or was left behind and retains WAL for nothing.",
                f"If no instance uses it, run: {slot.drop_sql(name)}",
            )
    if int(facts.settings.get("idle_replication_slot_timeout", 0)):
        yield Finding(
            "warn",
            "idle_replication_slot_timeout is set",
            "The server can invalidate pgbr's slot while nothing is written, which ends the recovery window.",
            f"As a PostgreSQL superuser, run: ALTER SYSTEM SET idle_replication_slot_timeout = 0; {RELOAD}",
        )
    if (own := own_identity()) and own[0] == facts.system_identifier:
        yield Finding(
            "warn",
            "The server holds pgbr's metadata database",
            "pgbr's own writes are streamed too, so it is never idle, and if it is lost, pgbr is down too.",
            "If possible, keep the metadata database on another server.",
        )
