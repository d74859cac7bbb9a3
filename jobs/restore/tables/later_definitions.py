"""Find the changes to a recreated table that an Undo would lose, as Redo creates it from the backup."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from jobs.risks.found import FoundRisk
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import format_names

# A job can still assign the owner after its commit, so the owner's privileges do not count.
DEFINITIONS = """
SELECT concat(part, ' of ', nspname, '.', relname), md5(string_agg(detail, ' ' ORDER BY detail))
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (
    SELECT 'the privileges', concat_ws(' ', attname, grantee, privilege_type) FROM (
        SELECT '', relacl UNION ALL SELECT attname, attacl FROM pg_attribute WHERE attrelid = c.oid
    ) AS lists (attname, acl), aclexplode(acl) WHERE grantee <> relowner
    UNION ALL SELECT 'the row security', relforcerowsecurity::text WHERE relrowsecurity
    UNION ALL SELECT 'the policy ' || polname, concat(polroles, polqual, polwithcheck)
    FROM pg_policy WHERE polrelid = c.oid
    UNION ALL SELECT 'the constraint ' || conname, '' FROM pg_constraint WHERE conrelid = c.oid
    UNION ALL SELECT 'the trigger ' || tgname, '' FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal
    UNION ALL SELECT 'the unique indexes', indkey::text FROM pg_index WHERE indrelid = c.oid AND indisunique
    UNION ALL SELECT 'the defaults', concat(adnum, pg_get_expr(adbin, adrelid))
    FROM pg_attrdef WHERE adrelid = c.oid
    UNION ALL SELECT 'the NOT NULL columns', attname::text
    FROM pg_attribute WHERE attrelid = c.oid AND attnotnull AND attnum > 0
    UNION ALL SELECT 'the publications', prpubid::text FROM pg_publication_rel WHERE prrelid = c.oid
) AS parts (part, detail)
WHERE c.oid = ANY (%s::oid[]) AND NOT relispartition GROUP BY 1
"""


def read_definitions(session: Session, keys: Collection[RelationKey]) -> dict[str, str]:
    """Return a digest of each rule that protects the rows of these relations, by its description."""
    oids = [table.oid for table in queries.find_tables(session, keys)]
    return dict(session.execute(DEFINITIONS, [oids]).fetchall())


def lost_definition_risks(restored: dict[str, str], current: dict[str, str]) -> Iterator[FoundRisk]:
    changed = sorted(name for name in restored | current if restored.get(name) != current.get(name))
    if changed:
        names = format_names(changed)
        message = f"Undo drops the recreated tables, and Redo would lose the changes to {names}."
        yield FoundRisk("definitions-lost", message, changed)
