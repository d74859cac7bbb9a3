"""Find out what a dump contains of an extension, and what a restore will load of it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.sql_tokens import extension_schema
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope

# The checks advise putting such statements after RESET ROLE, which people may write on the same line.
START = r"^(?:RESET ROLE;[ \t]*)?"
ROLE_CHANGE = re.compile(rb"(?:^|;)[ \t]*(RESET|SET) ROLE\b", re.IGNORECASE | re.MULTILINE)


@dataclass(frozen=True)
class Extension:
    """An extension, and the table in which a dump carries its state."""

    name: str
    schema: str
    table: str

    @property
    def creation(self) -> re.Pattern[bytes]:
        """The pattern for a statement that creates the extension."""
        pattern = rf'{START}CREATE\s+EXTENSION\s+(?:IF\s+NOT\s+EXISTS\s+)?"?{self.name}\b"?[^;]{{0,500}}'
        return re.compile(pattern.encode(), re.IGNORECASE | re.MULTILINE)

    @property
    def loading(self) -> re.Pattern[bytes]:
        """The pattern for a statement that loads rows into the extension's table."""
        pattern = rf'{START}(?:COPY|INSERT\s+INTO)\s+"?{self.schema}"?\."?{self.table}\b'
        return re.compile(pattern.encode(), re.IGNORECASE | re.MULTILINE)


@dataclass(frozen=True)
class Usage:
    """Whether a restore creates an extension and loads its rows. `schema` is "" if it is unknown."""

    creates: bool
    loads_rows: bool
    schema: str
    resets_role: bool = False  # A script creates it while RESET ROLE is in effect.


@dataclass(frozen=True)
class Source:
    """A dump and the options of its restore.

    `database` is the "database" section of its manifest. `full` means that it is known to hold the whole
    database. It is not `stored` in a migration, whose `contents` list no rows.
    """

    contents: Contents
    database: Mapping[str, Any]
    flags: RestoreFlags
    mode: str
    stored: bool
    full: bool

    def recorded(self, key: str, extension: Extension) -> str:
        """Return the extension's value in the manifest's "extensions" or "extension_schemas", or ""."""
        values = self.database.get(key)
        value = values.get(extension.name) if isinstance(values, dict) else None
        return value if isinstance(value, str) else ""

    def usage(self, extension: Extension) -> Usage | None:
        """Return how the restore uses the extension, or None if the dump is not known to contain it."""
        toc, flags = self.contents.toc, self.flags
        listed = bool(self.recorded("extensions", extension))
        if toc is None:
            return self._script_usage(extension, listed=listed and self.full)
        keys = ("EXTENSION", "", extension.name), ("TABLE DATA", extension.schema, extension.table)
        found = [entry for entry in toc.entries if (entry.kind, entry.schema, entry.name) in keys]
        if not found and not (listed and not toc.entries):  # A migration of rows alone lists nothing.
            return None
        try:
            selected = restore_scope(toc, flags, self.mode).toc.by_id
        except InvalidFlags:  # Another check reports it.
            return None
        kinds = {entry.kind: entry for entry in found if entry.dump_id in selected}
        rows = "TABLE DATA" in kinds
        if not self.stored:
            excluded = extension.schema in flags.exclude_schemas or flags.tables
            included = not flags.schemas or extension.schema in flags.schemas
            rows = flags.restores_rows and included and not excluded
        creation = kinds.get("EXTENSION")
        return Usage(creation is not None, rows, extension_schema(creation.definition) if creation else "")

    def _script_usage(self, extension: Extension, *, listed: bool) -> Usage | None:
        head = self.contents.plain_head
        if creation := extension.creation.search(head):
            changes = ROLE_CHANGE.findall(head, 0, creation.end())
            resets_role = bool(changes) and changes[-1].upper() == b"RESET"
            return Usage(True, True, extension_schema(creation[0].decode(errors="replace")), resets_role)
        if listed:
            return Usage(True, True, self.recorded("extension_schemas", extension))
        return Usage(False, True, "") if extension.loading.search(head) else None
