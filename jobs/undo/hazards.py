"""Find the harm that data kept for Undo does on its server, and record it in the job's history row.

Roles, publications and slots change after the job, so this is an upkeep task. The list of problems reports
the result without contacting any server. A role that can no longer read a table also loses its kept rows.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from datetime import timedelta
from enum import StrEnum

import psycopg
from django.db.models import Q
from django.db.models.functions import Now

from jobs.errors import ServiceError
from jobs.metadata.lease import Lease, take_until_round_ends
from jobs.models import MigrationJob, RestoreJob
from jobs.runtime.request_limits import CONNECT_SECONDS, work_directory
from jobs.target.tables import kept_access, queries
from jobs.target.undo_state import TargetJob
from jobs.undo.operations import target_conninfo
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.undo_names import is_not_undo

# ruff: noqa: S608  the queries are built from constants

LEASE = Lease("kept_check_at", timedelta(minutes=10))
ROUND_SECONDS = QUERY_SECONDS = 30.0
# Most servers are checked rarely, so that those that suspend when they are idle can still do so.
SOON, RARELY = timedelta(seconds=30), timedelta(hours=1)

SLOTS = "SELECT slot_name::text FROM pg_replication_slots WHERE datoid = %s::oid AND NOT temporary ORDER BY 1"
KEPT = """kept AS (
    SELECT c.* FROM pg_class c JOIN pg_class journal USING (relnamespace)
    WHERE journal.oid = %(oid)s::oid AND starts_with(c.relname::text, %(name)s))"""
# The roles that somebody can use, and that privileges apply to.
ROLES = """roles AS (
    SELECT * FROM pg_roles WHERE NOT rolsuper AND rolname !~ '^pg_'
    AND (rolcanlogin OR oid IN (SELECT roleid FROM pg_auth_members)))"""
# Whether the role r can read all rows of the table t, as pg_dump requires.
READS_ALL = """(
    has_table_privilege(r.oid, t.oid, 'SELECT') AND has_schema_privilege(r.oid, t.relnamespace, 'USAGE')
    AND (NOT t.relrowsecurity OR r.rolbypassrls
        OR pg_has_role(r.oid, t.relowner, 'USAGE') AND NOT t.relforcerowsecurity))"""
FAILING_DUMPERS = f"""
WITH {KEPT}, {ROLES}, dumped AS (
    SELECT c.* FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE c.relkind IN ('r', 'p', 'S') AND n.nspname !~ '^(pg_|information_schema$)'
    AND {is_not_undo("c.relname")}
    AND c.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'))
SELECT rolname::text FROM roles r
WHERE EXISTS (SELECT FROM kept t WHERE t.relkind = 'r' AND NOT {READS_ALL})
AND EXISTS (SELECT FROM dumped) AND NOT EXISTS (SELECT FROM dumped t WHERE NOT {READS_ALL}) ORDER BY 1
"""
# See `crash_copy.CREATE_COPY_WITH_VIEW`.
LOOPING_VIEWS = f"WITH {KEPT} SELECT relname::text FROM kept WHERE relkind = 'v'"
EXTRA_READERS = f"""
WITH {KEPT}, {ROLES}, pairs AS MATERIALIZED (
    SELECT k.oid AS kept, k.relowner AS owner, s.oid AS source
    FROM kept k, pg_class s JOIN pg_namespace n ON n.oid = s.relnamespace
    WHERE obj_description(k.oid, 'pg_class') = %(comment)s || n.nspname || '.' || s.relname)
SELECT DISTINCT rolname::text FROM roles r, pairs p WHERE NOT pg_has_role(r.oid, p.owner, 'USAGE')
AND (SELECT {READS_ALL} FROM pg_class t WHERE t.oid = p.kept)
AND NOT (SELECT {READS_ALL} FROM pg_class t WHERE t.oid = p.source)
AND (SELECT bool_and({READS_ALL})
    FROM pg_partition_tree(p.source) JOIN pg_class t ON t.oid = relid WHERE isleaf) IS NOT TRUE
ORDER BY 1
"""
TABLES = f"WITH {KEPT} SELECT oid::bigint FROM kept WHERE relkind = 'r'"
LOGGED = f"{TABLES} AND relpersistence = 'p'"
GRANTEES = """
SELECT DISTINCT rolname::text FROM pg_class c, aclexplode(c.relacl) a JOIN pg_roles r ON r.oid = a.grantee
WHERE c.oid = ANY (%s::oid[]) AND rolname = ANY (%s::name[]) AND r.oid <> c.relowner
"""

log = logging.getLogger(__name__)


class Hazard(StrEnum):
    """The keys of the column `kept_hazards`. Each has a list of names."""

    SLOTS = "slots"
    PUBLICATIONS = "publications"
    FAILING_DUMPERS = "failing_dumpers"
    LOOPING_VIEWS = "looping_views"
    EXTRA_READERS = "extra_readers"


def check_due() -> int:
    """Check the kept data that is due, and return the number of jobs. Unreachable servers are retried."""
    count = 0
    due: Iterator[TargetJob] = take_until_round_ends(_lease_next, ROUND_SECONDS)
    for row in due:
        try:
            _check(row)
            count += 1
        except (ServiceError, PgToolsError, CannotDecrypt, psycopg.Error) as error:
            log.warning("could not check %s, which is kept for Undo: %s", row.kept_name, error)
    return count


def _lease_next() -> TargetJob | None:
    is_settled = Q(kept_name__isnull=False, completed_at__isnull=False, changing=False)
    is_due = is_settled & (Q(kept_check_at=None) | Q(kept_check_at__lte=Now()))
    if restore := LEASE.take_next(RestoreJob.objects.filter(is_due), no_key=True):
        return restore
    return LEASE.take_next(MigrationJob.objects.filter(is_due), no_key=True)


def _check(row: TargetJob) -> None:
    conninfo = target_conninfo(row).replace_database(row.target_name).with_connect_timeout(CONNECT_SECONDS)
    with (
        work_directory("check") as folder,
        SessionDeadline(QUERY_SECONDS) as deadline,
        conninfo.connect(folder, "pgbr check") as session,
    ):
        deadline.watch(session)
        with read_only_transaction(session):
            found = _find_hazards(session, row)
            ((wal_level,),) = session.execute(f"SELECT {queries.WAL_LEVEL}")
        if roles := found.get(Hazard.EXTRA_READERS):
            _revoke_readers(session, row, roles)
            with read_only_transaction(session):
                found = _find_hazards(session, row)
    may_be_published = row.uses_undo_tables and wal_level == "logical"
    hazards = {hazard: names for hazard, names in found.items() if names}
    # An Undo or Redo that has started meanwhile has cleared the lease.
    fence = type(row)._default_manager.filter(pk=row.pk, kept_check_at__isnull=False)
    LEASE.retry_later(fence, SOON if hazards or may_be_published else RARELY, kept_hazards=hazards or None)


def _revoke_readers(session: Session, row: TargetJob, roles: list[str]) -> None:
    """Revoke the direct grants of these roles. Those that can still read the rows are reported."""
    with read_only_transaction(session):
        oids = [oid for (oid,) in session.execute(TABLES, {"oid": row.kept_oid, "name": row.kept_name})]
        kept = [table.key for table in queries.tables_by_oid(session, oids)]
        grantees = [name for (name,) in session.execute(GRANTEES, [oids, roles])]
    if not grantees:
        return
    try:
        kept_access.revoke_readers(session, kept, grantees)
    except psycopg.Error as error:
        log.warning("could not revoke privileges on %s: %s", row.kept_name, error)


def _find_hazards(session: Session, row: TargetJob) -> dict[Hazard, list[str]]:
    if not row.uses_undo_tables:
        return {Hazard.SLOTS: [name for (name,) in session.execute(SLOTS, [row.kept_oid])]}
    values = {"oid": row.kept_oid, "name": row.kept_name, "comment": kept_access.COMMENT}
    found = {}
    for hazard, query in (
        (Hazard.FAILING_DUMPERS, FAILING_DUMPERS),
        (Hazard.LOOPING_VIEWS, LOOPING_VIEWS),
        (Hazard.EXTRA_READERS, EXTRA_READERS),
    ):
        found[hazard] = [name for (name,) in session.execute(query, values)]
    logged = queries.tables_by_oid(session, [oid for (oid,) in session.execute(LOGGED, values)])
    if logged:
        found[Hazard.PUBLICATIONS] = queries.list_publications(session, logged, [logged[0].schema])
    return found
