"""The owners that a database's role must be a member of to restore and repair their objects."""

from __future__ import annotations

from collections.abc import Sequence

from pgbr.postgres.client.connection.session import Session, read_rows
from pgbr.util.text import quote_identifier

# Owners that lead to a superuser are left out, because joining them would make the role one too.
OTHER_OWNERS = """
SELECT r.rolname::text FROM pg_catalog.pg_roles r, pg_catalog.pg_database d
WHERE d.datname = pg_catalog.current_database() AND r.rolname !~ '^pg_'
    AND (r.oid = d.datdba
        OR r.oid IN (SELECT refobjid FROM pg_catalog.pg_shdepend WHERE dbid = d.oid AND deptype = 'o'))
    AND NOT pg_catalog.pg_has_role(r.oid, 'MEMBER')
    AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_roles s WHERE s.rolsuper AND pg_catalog.pg_has_role(r.oid, s.oid, 'MEMBER'))
ORDER BY 1 LIMIT 20
"""


def other_owners(session: Session) -> list[str]:
    """Return the owners of the database and its objects that the session's role should join."""
    return [str(name) for (name,) in read_rows(session, OTHER_OWNERS)]


def grant_sql(owners: Sequence[str], role: str) -> str:
    return f"GRANT {', '.join(map(quote_identifier, owners))} TO {quote_identifier(role)};"


def grant_advice(owners: Sequence[str], role: str) -> str:
    """Return the sentence that gives the statement, or "" if a terminal would act on one of the names."""
    statement = grant_sql(owners, role)
    advice = f"To let the role write as the owner, have a PostgreSQL superuser run: {statement}"
    return advice if statement.isprintable() else ""
