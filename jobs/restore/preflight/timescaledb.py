"""Pre-flight checks for a dump with TimescaleDB: its version, the server and the target's hypertables."""

from __future__ import annotations

import re
from collections.abc import Iterator

from jobs.restore.extensions.timescaledb import (
    IS_PRELOADED,
    PRIVILEGE_ADVICE,
    SAME_VERSION,
    TIMESCALEDB,
    TimescalePlan,
)
from jobs.restore.extensions.usage import Source, Usage
from jobs.restore.preflight.compatibility import failure_level
from jobs.runtime.finding import Finding, PossibleFailure
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.util.text import format_names

VERSION = re.compile(r"[\w.+-]{1,40}", re.ASCII)
AVAILABLE_VERSIONS = """
SELECT v.version, v.version = e.default_version FROM pg_catalog.pg_available_extension_versions v
JOIN pg_catalog.pg_available_extensions e USING (name) WHERE name = 'timescaledb'
"""
INSTALLED_VERSION = "SELECT extversion FROM pg_catalog.pg_extension WHERE extname = 'timescaledb'"
HAS_HYPERTABLES = "SELECT EXISTS (SELECT FROM _timescaledb_catalog.hypertable)"
PARTIAL = Finding(
    "warn",
    "The options restore only a part of a TimescaleDB database",
    "Hypertables and continuous aggregates work only with TimescaleDB's catalog and all their chunks, which "
    "are in other schemas. Without them, a hypertable returns as an ordinary table or without its rows.",
    "To get hypertables back, restore the whole database, for example with `--mode new --as NAME`.",
)


def plan_timescaledb(
    source: Source, facts: TargetFacts, session: Session, inside: Session | None
) -> tuple[TimescalePlan | None, list[Finding]]:
    """Return the plan for a dump with TimescaleDB, or else None, and the pre-flight findings.

    `inside` is a session in the target if the dump is loaded directly into it.
    """
    usage, flags = source.usage(TIMESCALEDB), source.flags
    if usage is None:
        return None, []
    found = [] if flags.restores_everything or flags.tables else [PARTIAL]
    if flags.selects and not usage.creates and not usage.loads_rows:
        return None, found
    version = source.recorded("extensions", TIMESCALEDB)
    version = version if VERSION.fullmatch(version) else ""
    row = inside.execute(INSTALLED_VERSION).fetchone() if inside is not None else None
    installed = str(row[0]) if row else ""
    found += _check_server(source, facts, session)
    if usage.loads_rows or not installed:
        found += _check_version(source, facts, session, version, installed)
    if inside is not None and installed:
        found += _check_hypertables(usage, facts, inside)
    return TimescalePlan(version, bool(installed)), found


def _check_server(source: Source, facts: TargetFacts, session: Session) -> Iterator[Finding]:
    if session.execute(IS_PRELOADED).fetchone() != (True,):
        yield Finding(
            failure_level(source.flags),
            "The server does not preload the extension timescaledb",
            remedy="Add timescaledb to shared_preload_libraries, and restart the server.",
        )
    if not facts.superuser:
        yield PossibleFailure(
            "warn",
            "Only a PostgreSQL superuser can restore a TimescaleDB database",
            f'Unless the provider allows the role "{facts.user}" to run timescaledb_pre_restore(), the '
            "restore fails before it loads any rows.",
            PRIVILEGE_ADVICE,
        )


def _check_version(
    source: Source, facts: TargetFacts, session: Session, version: str, installed: str
) -> Iterator[Finding]:
    available = {str(name): bool(default) for name, default in session.execute(AVAILABLE_VERSIONS)}
    level, reason = failure_level(source.flags), "Its catalog can be loaded only into the same version."
    if not version:
        used = installed or next((name for name, default in available.items() if default), "")
        yield PossibleFailure(
            "warn",
            f"The restore fails unless the dump is from TimescaleDB {used}",
            "The version of an uploaded dump is known only once it is loaded.",
            f"If it is from another version: {SAME_VERSION}",
        )
    elif version not in available and version != installed:
        yield Finding(
            level,
            f"The source has TimescaleDB {version}, which the server lacks",
            f"{reason} The server has {format_names(available)}.",
            f"Install the package of TimescaleDB {version} on the server. After the restore, run ALTER "
            "EXTENSION timescaledb UPDATE.",
        )
    elif installed and installed != version:
        yield Finding(
            level,
            f'The source has TimescaleDB {version}, but the database "{facts.name}" has {installed}',
            reason,
            "Use `--mode replace`, or `--mode new --as NAME`.",
        )
    else:
        yield Finding(
            "ok",
            f"TimescaleDB {version} is restored with one job",
            "Its background jobs start afterwards, so a retention policy may drop old rows again.",
        )


def _check_hypertables(usage: Usage, facts: TargetFacts, inside: Session) -> Iterator[Finding]:
    if usage.loads_rows and inside.execute(HAS_HYPERTABLES).fetchone() == (True,):
        yield Finding(
            "stop",
            f'The database "{facts.name}" already has hypertables',
            "The dump's TimescaleDB catalog cannot be merged with that of the database.",
            "Use `--mode replace`, or `--mode new --as NAME`.",
        )
