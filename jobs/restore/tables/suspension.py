"""Suspend the constraints, triggers and rules that would reject new rows or change other tables.

All of it happens inside the caller's transaction, so other sessions never see anything suspended. A table's
owner needs no further privileges. After an error the caller rolls back, so nothing is resumed then.
"""

# ruff: noqa: S608  the queries are built from constants

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from jobs.restore.tables.target_queries import Table
from jobs.restore.target.sessions import Session

# Each query returns one statement that suspends and an array of statements that resume.
ENABLE = """CASE {} WHEN 'A' THEN 'ENABLE ALWAYS' WHEN 'R' THEN 'ENABLE REPLICA' WHEN 'D' THEN 'DISABLE'
    ELSE 'ENABLE' END"""
# Rows in a backup may violate a NOT VALID constraint. PostgreSQL drops inherited ones with their parent.
CONSTRAINTS = """
SELECT format('ALTER TABLE %%s DROP CONSTRAINT %%I', conrelid::regclass, conname), ARRAY[
    format('ALTER TABLE %%s ADD CONSTRAINT %%I %%s', conrelid::regclass, conname,
        pg_get_constraintdef(k.oid)),
    format('COMMENT ON CONSTRAINT %%I ON %%s IS %%L', conname, conrelid::regclass,
        obj_description(k.oid, 'pg_constraint'))]
FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid
WHERE conparentid = 0 AND coninhcount = 0 AND pg_has_role(c.relowner, 'USAGE') AND (
    confrelid = ANY (%(oids)s::oid[])
    OR conrelid = ANY (%(oids)s::oid[]) AND contype IN ('c', 'f') AND NOT convalidated)
ORDER BY k.oid
"""
FORCED_ROW_SECURITY = """
SELECT format('ALTER TABLE ONLY %%s NO FORCE ROW LEVEL SECURITY', oid::regclass),
    ARRAY[format('ALTER TABLE ONLY %%s FORCE ROW LEVEL SECURITY', oid::regclass)]
FROM pg_class WHERE oid = ANY (%(oids)s::oid[]) AND relforcerowsecurity AND pg_has_role(relowner, 'USAGE')
"""
# PostgreSQL 14 marks the copy of a trigger on a partition as internal, which only a superuser can disable.
# There, the trigger is dropped from the partitioned table and created again.
WITH_COPIES = """
WITH RECURSIVE family(root, member) AS (
    SELECT oid, oid FROM pg_trigger WHERE tgparentid = 0 AND NOT tgisinternal
    UNION ALL SELECT root, t.oid FROM family JOIN pg_trigger t ON t.tgparentid = member
), internal AS (
    SELECT root, member FROM family WHERE NOT current_setting('is_superuser')::bool AND root IN (
        SELECT root FROM family JOIN pg_trigger t ON t.oid = member
        WHERE t.tgisinternal AND t.tgrelid = ANY (%(oids)s::oid[]))
)"""
SET_TRIGGER = f"""format('ALTER TABLE ONLY %%s %%s TRIGGER %%I', t.tgrelid::regclass,
    {ENABLE.format("t.tgenabled")}, t.tgname)"""
TRIGGERS = f"""{WITH_COPIES}
SELECT format('ALTER TABLE ONLY %%s DISABLE TRIGGER %%I', tgrelid::regclass, tgname), ARRAY[{SET_TRIGGER}]
FROM pg_trigger t WHERE tgrelid = ANY (%(oids)s::oid[]) AND tgenabled <> 'D'
AND oid IN (SELECT member FROM family EXCEPT SELECT member FROM internal)
UNION ALL
SELECT format('DROP TRIGGER %%I ON %%s', r.tgname, r.tgrelid::regclass), ARRAY[
    pg_get_triggerdef(r.oid),
    format('COMMENT ON TRIGGER %%I ON %%s IS %%L', r.tgname, r.tgrelid::regclass,
        obj_description(r.oid, 'pg_trigger'))
] || ARRAY(SELECT {SET_TRIGGER} FROM internal i JOIN pg_trigger t ON t.oid = i.member
    WHERE i.root = r.oid AND t.tgenabled <> 'O')
FROM pg_trigger r WHERE r.oid IN (SELECT root FROM internal)
"""
RULES = f"""
SELECT format('ALTER TABLE ONLY %%s DISABLE RULE %%I', ev_class::regclass, rulename), ARRAY[
    format('ALTER TABLE ONLY %%s %%s RULE %%I', ev_class::regclass, {ENABLE.format("ev_enabled")}, rulename)]
FROM pg_rewrite WHERE ev_class = ANY (%(oids)s::oid[]) AND ev_enabled <> 'D'
"""


@contextmanager
def suspended(session: Session, tables: Iterable[Table], *queries: str) -> Iterator[None]:
    """Suspend constraints, triggers, rules or forced row security on `tables` inside the block.

    `queries` select which of these are suspended. Resuming validates foreign keys.
    """
    values = {"oids": [table.oid for table in tables]}
    found = [row for query in queries for row in session.execute(query, values)]
    for statement, _ in found:
        session.execute(statement)
    yield
    for _, statements in found:
        for statement in statements:
            session.execute(statement)
