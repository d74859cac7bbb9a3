"""Find what depends on the restored objects from other schemas, and is missing after the restore."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from jobs.risks.found import FoundRisk
from jobs.runtime.summaries import BEFORE_SCRIPT
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dump.outside_objects import OutsideObject, existing_objects
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.util.private_text import private
from pgbr.util.text import format_names

TABLE_PARTS = ("TRIGGER", "POLICY", "FK CONSTRAINT")
TRIGGER_ARGUMENTS = re.compile(r"(EXECUTE (?:FUNCTION|PROCEDURE) .+?\()('.*')(?=\);$)", re.DOTALL)


def missing_objects(
    recorded: Sequence[OutsideObject], toc: Toc | None, restored: Toc | None, inside: Session | None
) -> list[OutsideObject]:
    """Return the missing objects that the source has `recorded`, or that a selection leaves out.

    `restored` is the part of `toc` that the job creates. Both are None for a script. `inside` is a session
    in the database that is loaded, or None if that is a new one.
    """
    existing = existing_objects(inside) if inside is not None else set()
    candidates = list(recorded)
    if toc is not None and restored is not None:
        # The name of a routine's entry ends with its arguments.
        names = {f"{entry.schema}.{entry.name.partition('(')[0]}" for entry in restored.entries}
        candidates = [one for one in recorded if names.intersection(one.needs)]
        candidates += _left_out(toc, restored, existing)
    return [one for one in candidates if (one.kind, one.schema, one.name) not in existing]


def outside_risk(missing: Sequence[OutsideObject]) -> FoundRisk:
    labels = list(map(str, missing))
    message = f"These objects depend on restored ones, but are not restored: {format_names(labels)}."
    return FoundRisk("outside-objects", message, labels)


def script_warning(missing: Sequence[OutsideObject]) -> str:
    """Return a warning with the objects' SQL. A trigger's arguments can be secrets, as a webhook's are."""
    lines = [f"Some dependent objects are missing. Once their tables exist, {BEFORE_SCRIPT}"]
    for one in missing:
        lines.append(TRIGGER_ARGUMENTS.sub(lambda found: found[1] + private(found[2]), one.statement))
    return "\n".join(lines)


def _left_out(toc: Toc, restored: Toc, existing: set[tuple[str, str, str]]) -> Iterator[OutsideObject]:
    """Yield the archive's dependent objects in other schemas, for the tables that the target has."""
    schemas = {entry.schema for entry in restored.entries}
    for entry in toc.entries:
        if entry.kind not in TABLE_PARTS or entry.schema in schemas:
            continue
        needed = [toc.by_id[dump_id] for dump_id in entry.depends_on if dump_id in toc.by_id]
        tables = {(one.kind, one.schema, one.name) for one in needed if one.schema == entry.schema}
        if tables & existing and any(one.dump_id in restored.by_id for one in needed):
            yield OutsideObject(entry.kind, entry.schema, entry.name, [], entry.definition.strip())
