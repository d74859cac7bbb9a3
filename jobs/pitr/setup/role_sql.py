"""The script that prepares a database's role and server for point-in-time recovery, copies and repairs."""

from __future__ import annotations

from jobs.connections.conninfo import server_facts, usable_conninfo
from jobs.databases.memberships import grant_sql
from jobs.models import Database
from jobs.pitr.servers import repairable_neighbors
from jobs.pitr.setup.preflight import RELOAD, SET_LIMIT
from pgbr.util.text import quote_identifier

ATTRIBUTES = ("REPLICATION", "CREATEDB")


def setup_sql(database: Database) -> str:
    """Return the statements that the last connection test found missing, for psql, or "".

    Without a test, the server's limit on WAL is left alone, because it may already have one.
    """
    lacks = server_facts(database).get("recovery_lacks", ATTRIBUTES)
    conninfo = usable_conninfo(database)
    if conninfo is None:
        return ""
    name = conninfo.user
    grants = _grants(database, name)
    if not "".join([name, *grants]).isprintable():  # A terminal would act on pasted control characters.
        return ""
    role, lines = quote_identifier(name), []
    attributes = " ".join(each for each in ATTRIBUTES if each in lacks)
    if attributes:
        lines += ["-- Stream changes, and create copies.", f"ALTER ROLE {role} {attributes};"]
    if grants:
        lines += ["-- Restore and repair as the owner. The role can then write.", *grants]
    if "max_slot_wal_keep_size" in lacks:
        lines += ["-- The disk space that WAL may use while pgbr is down.", SET_LIMIT, RELOAD]
    return "\n".join(lines)


def _grants(database: Database, role: str) -> list[str]:
    """Return a GRANT for each role that pgbr uses on the server.

    It makes the role a member of the roles that own objects in the databases to which it connects.
    """
    owners_by_role = {role: set(server_facts(database).get("other_owners", []))}
    for neighbor, conninfo in repairable_neighbors(database):
        owners = server_facts(neighbor).get("other_owners", [])
        owners_by_role.setdefault(conninfo.user, set()).update(owners)
    return [grant_sql(sorted(owners), name) for name, owners in owners_by_role.items() if owners]
