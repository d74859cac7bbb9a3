"""Remove the original values from materialized views and planner statistics.

ANALYZE keeps the old statistics of anything in which it finds no rows, and only a superuser can delete them.
Autovacuum is therefore kept from collecting any, and the result is checked. All sessions must have an empty
search_path.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import psycopg

from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names

FIRST_USER_OID = 16384
AUTOVACUUM = """
SELECT oid, oid::regclass::text, (
    SELECT option_value::bool FROM pg_options_to_table(reloptions) WHERE option_name = 'autovacuum_enabled')
FROM pg_class
WHERE oid >= %s AND relkind IN ('r', 'm') AND relpersistence <> 't' AND pg_has_role(relowner, 'USAGE')
"""
FILLED_VIEWS = "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm' AND relispopulated ORDER BY oid"
MAY_DELETE = "SELECT current_setting('is_superuser')::bool"
DELETE_STATISTICS = "DELETE FROM pg_statistic WHERE starelid >= %s"
DELETE_EXTENDED = "DELETE FROM pg_statistic_ext_data"
# Before version 15, each statistics object must have its row.
CLEAR_EXTENDED = """
UPDATE pg_statistic_ext_data
SET stxdndistinct = NULL, stxddependencies = NULL, stxdmcv = NULL, stxdexpr = NULL
"""
# Statistics that an ANALYZE cannot just have written. It sets reltuples from its sample, also for indexes.
STALE_STATISTICS = """
WITH RECURSIVE filled (oid) AS (
    SELECT oid FROM pg_class WHERE reltuples > 0 AND relkind <> 'p'
    UNION SELECT inhparent FROM pg_inherits JOIN filled ON inhrelid = filled.oid
)
SELECT c.oid::regclass::text FROM pg_stats s
JOIN pg_namespace n ON n.nspname = s.schemaname
JOIN pg_class c ON (c.relnamespace, c.relname) = (n.oid, s.tablename)
JOIN pg_attribute a ON (a.attrelid, a.attname) = (c.oid, s.attname)
WHERE c.oid >= %s AND c.relpersistence <> 't' AND (a.attstattarget = 0 OR CASE WHEN s.inherited
    THEN c.oid NOT IN (SELECT oid FROM filled) OR c.oid NOT IN (SELECT inhparent FROM pg_inherits)
    ELSE c.reltuples <= 0 END)
UNION SELECT x.stxrelid::regclass::text FROM pg_statistic_ext x WHERE x.stxstattarget = 0 AND x.stxname IN (
    SELECT statistics_name FROM pg_stats_ext WHERE most_common_vals IS NOT NULL
    UNION SELECT statistics_name FROM pg_stats_ext_exprs WHERE null_frac IS NOT NULL)
"""


@dataclass
class Autovacuum:
    """The switch for autovacuum in one database. It remembers each table's own setting."""

    _paused: dict[int, bool | None] = field(default_factory=dict)

    def pause(self, session: Session) -> None:
        for oid, name, enabled in session.execute(AUTOVACUUM, [FIRST_USER_OID]).fetchall():
            if enabled is not False:
                session.execute(f"ALTER TABLE {name} SET (autovacuum_enabled = false)".encode())
                self._paused[oid] = enabled

    def resume(self, session: Session) -> None:
        for oid, name, _ in session.execute(AUTOVACUUM, [FIRST_USER_OID]).fetchall():
            if oid in self._paused:
                action = "SET (autovacuum_enabled)" if self._paused[oid] else "RESET (autovacuum_enabled)"
                session.execute(f"ALTER TABLE {name} {action}".encode())


def refresh_views(session: Session) -> None:
    """Refresh the populated materialized views, each after those that it reads.

    The catalogs do not show what a function reads. All views are emptied first, so that reading one too early
    is an error.
    """
    pending = [name for (name,) in session.execute(FILLED_VIEWS)]
    for name in pending:
        session.execute(f"REFRESH MATERIALIZED VIEW {name} WITH NO DATA".encode())
    while pending:
        postponed = []
        for name in pending:
            try:
                session.execute(f"REFRESH MATERIALIZED VIEW {name}".encode())
            except psycopg.errors.ObjectNotInPrerequisiteState:
                postponed.append(name)
                if postponed == pending:
                    raise
        pending = postponed


def delete_statistics(session: Session) -> None:
    """Delete the statistics of all user relations, if the role may."""
    if session.execute(MAY_DELETE).fetchone() == (True,):
        session.execute(DELETE_STATISTICS, [FIRST_USER_OID])
        session.execute(DELETE_EXTENDED if session.info.server_version >= 150000 else CLEAR_EXTENDED)


def refuse_stale_statistics(session: Session) -> None:
    """Raise `JobFailed` if statistics have survived the ANALYZE that has just run."""
    if names := [name for (name,) in session.execute(STALE_STATISTICS, [FIRST_USER_OID])]:
        raise JobFailed(
            f"The statistics of {format_names(names)} may hold values that the refresh SQL removed, and only "
            "a PostgreSQL superuser can delete them. In the SQL, do not analyze a table before emptying it, "
            "and use temporary tables for intermediate rows. Alternatively, connect as a superuser."
        )
