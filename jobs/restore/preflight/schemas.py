"""The pre-flight checks for schemas that a dump uses but does not create."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from jobs.runtime.finding import Finding
from jobs.target.schemas import undefined_schemas
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_only_transaction
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import Inventory
from pgbr.postgres.dumpfiles.script.errors import ScriptError
from pgbr.postgres.dumpfiles.script.inventory import scan_script
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, quote_identifier

SCHEMAS = f"SELECT {name_bytes('nspname')} FROM pg_catalog.pg_namespace"  # noqa: S608


def discount_schemas(facts: TargetFacts, contents: Contents) -> TargetFacts:
    """Count a target as empty if it has only extensions, and schemas that the dump does not create."""
    if not facts.schemas or facts.objects > len(facts.schemas) or facts.schemas & _created_schemas(contents):
        return facts
    return replace(facts, empty=True)


def _created_schemas(contents: Contents) -> set[str]:
    if contents.toc is not None:
        return {entry.name for entry in contents.toc.entries if entry.kind == "SCHEMA"}
    found = Inventory()
    with suppress(ScriptError):  # The head can end anywhere, but pg_dump creates the schemas first.
        scan_script([contents.plain_head], found)
    return found.schemas


def check_schemas(
    toc: Toc | None, flags: RestoreFlags, mode: str, inside: Session | None, *, via_swap: bool
) -> Iterator[Finding]:
    """Report the undefined schemas. They are created only in a temporary database, which a failure drops."""
    missing = set(undefined_schemas(toc, flags, mode))
    if missing and via_swap:
        yield Finding(
            "warn",
            f"The source does not define the schemas of its tables: {format_names(missing)}",
            "They are created for the owners of those tables, and have no other privileges.",
        )
    elif missing and inside is not None:
        with read_only_transaction(inside):
            missing -= {decode_name(name) for (name,) in inside.execute(SCHEMAS)}
        if missing:
            statements = " ".join(f"CREATE SCHEMA {quote_identifier(name)};" for name in sorted(missing))
            yield Finding(
                "warn" if flags.accept_errors else "stop",
                f"Neither the source nor the target has the schemas of some tables: {format_names(missing)}",
                "A dump of selected tables does not define their schemas.",
                "Restore into a new database (`--mode new --as NAME`), or use `--mode existing --table '*'` "
                f"after the tables' owner has run: {statements}",
            )
