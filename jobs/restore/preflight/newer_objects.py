"""Pre-flight checks of the target's objects that an archive lacks, and that `--clean` therefore leaves."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from jobs.restore.preflight.compatibility import failure_level
from jobs.restore.preflight.live_state import excluded_tables
from jobs.runtime.finding import Finding
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_rows
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import archive_inventory, qualified_name
from pgbr.postgres.introspect.live_tables import list_tables
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.hints import Attempt
from pgbr.util.text import format_names, quote_identifier

# The foreign keys and views, with each table that they need. A foreign key also needs an index of it.
NAMES = (
    "n.nspname",
    "c.relname",
    "part",
    "s.nspname",
    "needed.relname",
    "COALESCE(i.relname, '')",
)
DEPENDENTS = f"""
SELECT DISTINCT c.relkind::text, {", ".join(map(name_bytes, NAMES))} FROM (
    SELECT conrelid, conname, confrelid, conindid FROM pg_constraint WHERE contype = 'f' AND conparentid = 0
    UNION ALL SELECT ev_class, '', refobjid, 0 FROM pg_rewrite r JOIN pg_depend ON objid = r.oid
    WHERE classid = r.tableoid AND refclassid = 'pg_class'::regclass AND rulename = '_RETURN'
) AS d (host, part, referenced, key)
JOIN pg_class c ON c.oid = host JOIN pg_namespace n ON n.oid = c.relnamespace
JOIN pg_class needed ON needed.oid = referenced
JOIN pg_namespace s ON s.oid = needed.relnamespace
LEFT JOIN pg_class i ON i.oid = key WHERE c.relpersistence <> 't' AND host >= 16384
"""  # noqa: S608
VIEWS = {"v": "VIEW", "m": "MATERIALIZED VIEW"}


def check_dependents(
    inside: Session, restored: Toc, facts: TargetFacts, flags: RestoreFlags
) -> Iterator[Finding]:
    """Refuse a restore whose DROP is certain to fail, because a foreign key or a view needs the table."""
    dropped = {(entry.kind, entry.schema, entry.name) for entry in restored.entries}
    statements = {}
    for relkind, *names in read_rows(inside, DEPENDENTS):
        schema, host, constraint, needed_schema, needed, index = map(decode_name, names)
        if ("TABLE", needed_schema, needed) not in dropped:
            continue
        entry_names = (f"{host} {constraint}", constraint)  # An old pg_dump writes the second.
        if not constraint:
            if (VIEWS[relkind], schema, host) not in dropped:
                statement = f"DROP {VIEWS[relkind]} IF EXISTS {_quote(schema, host)} CASCADE;"
                statements[f"view {schema}.{host}"] = statement
        elif dropped.isdisjoint(("FK CONSTRAINT", schema, one) for one in entry_names):
            # Keys are dropped before any table. If this one is not, its own table may be dropped in time.
            keys = {("CONSTRAINT", needed_schema, f"{needed} {index}"), ("INDEX", needed_schema, index)}
            if keys & dropped or ("TABLE", schema, host) not in dropped:
                statement = f"ALTER TABLE {_quote(schema, host)} DROP CONSTRAINT {_quote(constraint)};"
                statements[f"foreign key {constraint} of {schema}.{host}"] = statement
    if statements:
        yield Finding(
            failure_level(flags),
            f"`--clean` cannot drop the tables that these objects need: {format_names(statements)}",
            "The restore does not include these objects, so it would not bring them back.",
            f"Restore into {Attempt(target=facts).other_database}. Or back up the target, and run as the "
            f"objects' owner: {' '.join(sorted(statements.values()))}",
        )


def check_remaining_tables(
    inside: Session, toc: Toc, restored: Toc, dumped_with: Mapping[str, Any]
) -> Iterator[Finding]:
    """Name the tables in the restored schemas that the source lacks. `dumped_with` has a backup's flags."""
    dumped = archive_inventory(toc).tables
    schemas = {schema for schema, _ in archive_inventory(restored).tables}
    excluded = set(excluded_tables(inside, toc, dumped_with))
    remaining = []
    for key, table in sorted(list_tables(inside).items()):
        is_known = key in dumped or qualified_name(key) in excluded
        if key[0] in schemas and not (is_known or table.extension or table.ancestors):
            remaining.append(key)
    if remaining:
        yield Finding(
            "warn",
            f"These tables are not in the source, and stay: {format_names(map(qualified_name, remaining))}",
            "If an upgrade of the application added them, it may fail when it runs again.",
            "If you do not need them, run after the restore: "
            f"DROP TABLE {', '.join(_quote(*key) for key in remaining)};",
        )


def _quote(*parts: str) -> str:
    return ".".join(map(quote_identifier, parts))
