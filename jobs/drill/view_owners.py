"""Find the materialized views that no restore can fill, because their owners may not read their tables.

A stand-in has no memberships and is no superuser, so a denial counts only if the saved roles confirm it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.drill.failures import SETS_PRIVILEGES, is_mentioned, is_owner_refused
from jobs.restore.role_sources import SourceRoles
from pgbr.postgres.client.connection.session import Session, read_rows
from pgbr.util.text import quote_identifier

UNREADABLE = """
SELECT DISTINCT v.oid::regclass::text, pg_get_userbyid(v.relowner)::text, refobjid::regclass::text,
    ARRAY(SELECT rolname::text FROM pg_roles o WHERE has_any_column_privilege(o.oid, refobjid, 'SELECT'))
FROM pg_class v JOIN pg_rewrite r ON ev_class = v.oid
JOIN pg_depend ON (classid, objid, refclassid) = (r.tableoid, r.oid, v.tableoid)
WHERE relkind = 'm' AND NOT relispopulated AND refobjid <> v.oid AND refobjid >= 16384
AND refobjid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
AND NOT has_any_column_privilege(v.relowner, refobjid, 'SELECT') ORDER BY 1, 3
"""


def failed_refreshes(errors: Sequence[str]) -> list[str]:
    return [error for error in errors if "MATERIALIZED VIEW DATA " in error or ": REFRESH " in error]


def describe_denied_views(session: Session, errors: Sequence[str], roles: SourceRoles) -> Iterator[str]:
    """Yield a failure for each table that a view's owner could not read in the source either."""
    if (saved := roles.saved) is None:
        return
    superusers = [name for name, role in saved.roles.items() if "SUPERUSER" in role.attributes]
    refreshes = failed_refreshes(errors)
    lost_access = [error for error in errors if SETS_PRIVILEGES.match(error) or is_owner_refused(error)]
    for view, owner, table, readers in read_rows(session, UNREADABLE):
        if not is_mentioned(view, refreshes) or any(is_mentioned(one, lost_access) for one in (view, table)):
            continue
        if owner in saved.roles.keys() - saved.with_members([*readers, *superusers]):
            yield (
                f'The materialized view {view} cannot be restored, because its owner "{owner}" may not read '
                f"{table}. Run GRANT SELECT ON {table} TO {quote_identifier(owner)}; in the source, and take "
                "a new backup"
            )
