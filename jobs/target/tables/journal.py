"""The record of a table restore or a repair inside the target database.

The journal is written in the same transaction as the rows. It therefore shows whether a restore, undo or redo
was committed, whatever happened to the process that ran it.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any, NamedTuple

from psycopg import sql

from jobs.target import names
from jobs.target.tables import crash_copy, kept_access, queries
from jobs.target.tables.batches import run_together
from jobs.target.tables.exclusions import Exclusion
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

VERSION, REPAIR_VERSION = 1, 2
DROPS_PER_TRANSACTION = 100
# Without a recorded oid, accept only our own table: another role could create one of the same name.
FIND = """
SELECT c.oid::bigint, n.nspname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relname = %(name)s AND c.relkind = 'r'
AND COALESCE(c.oid = %(oid)s::oid, pg_get_userbyid(c.relowner) = current_user)
"""
TABLES = """
SELECT c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE n.nspname = %s AND starts_with(c.relname::text, %s) AND c.relkind = 'r'
"""


@dataclass(frozen=True)
class RestoredTable:
    """A table that an in-place restore fills, including its partitions except those in `untouched`.

    `created` is true if the table did not exist before the restore.
    """

    key: RelationKey
    columns: list[DeclaredColumn]
    created: bool = False
    untouched: list[RelationKey] = field(default_factory=list)


@dataclass(frozen=True)
class Step:
    """A script that creates objects, and the statements that drop them again."""

    script: bytes = b""
    drops: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class SequencePosition:
    """The arguments of setval() for a sequence."""

    key: RelationKey
    value: int
    is_called: bool

    @property
    def last_issued(self) -> int:
        """The highest number that an ascending sequence has passed."""
        return self.value if self.is_called else self.value - 1


@dataclass(frozen=True)
class Journal:
    """The record of an in-place table restore, with everything needed to undo and redo it.

    `name` names the journal table and starts the names of the undo tables, all in `schema`. `generation`
    counts the switches: it is 0 while the backup's rows are staged, odd when restored and even when undone.
    `created` lists the relations that the steps create, `parents` the existing tables to which they attach
    partitions, and `linked` the existing tables at either end of a foreign key that they create.
    `reset_privileges` is true if the steps grant the privileges of what they create. `monetary` is the
    lc_monetary of the steps and of the undo tables' text, or "" for the session's own. `exclusions` keep
    created tables out of publications. `definitions` are those that the created relations got (see
    `later_definitions`), or a repair's columns. `filled` are the tables and partitions from which the last
    switch saved rows. `rewound` has the live positions that were behind the source's before the restore.
    Journals of 1.5.0 and earlier have none of these three.

    The journal of a repair has no `tables`, and keeps its state in `repair` (see `jobs.repair.engine`).
    """

    schema: str
    name: str
    tables: list[RestoredTable]
    before_rows: Step = Step()
    after_rows: Step = Step()
    created: list[RelationKey] = field(default_factory=list)
    parents: list[RelationKey] = field(default_factory=list)
    linked: list[RelationKey] = field(default_factory=list)
    reset_privileges: bool = False
    sequences: list[SequencePosition] = field(default_factory=list)
    generation: int = 0
    monetary: str = ""
    repair: dict[str, Any] | None = None
    exclusions: list[Exclusion] = field(default_factory=list)
    definitions: dict[str, str] | None = None
    filled: list[RelationKey] = field(default_factory=list)
    rewound: list[SequencePosition] = field(default_factory=list)

    @property
    def is_restored(self) -> bool:
        return self.generation % 2 == 1

    @property
    def key(self) -> RelationKey:
        return self.schema, self.name

    @property
    def identifier(self) -> sql.Identifier:
        return sql.Identifier(self.schema, self.name)

    def undo_table(self, table: RestoredTable) -> RelationKey:
        """Return the schema and name of the table that holds a restored table's inactive rows.

        These are the previous rows after a restore or redo, and otherwise the backup's rows.
        """
        _, table_name = table.key
        name = f"{self.name}_{self.generation}_{self.tables.index(table) + 1}_{table_name}"
        return self.schema, name.encode()[: names.MAX_NAME_BYTES].decode(errors="ignore")


class SavedJournal(NamedTuple):
    """A journal that was read from the target database, and the oid of its table."""

    journal: Journal
    oid: int


def create_schema(session: Session, journal: Journal) -> None:
    """Create the undo schema, unless the journal is stored in one of the user's schemas."""
    if journal.schema == journal.name:
        session.execute(sql.SQL("CREATE SCHEMA {}").format(sql.Identifier(journal.schema)))


def save(session: Session, journal: Journal) -> int:
    """Write a table restore's journal into the target database, and return the oid of its table.

    The table is rewritten instead of updated, so that a publication of all tables does not replicate it.
    Call this after the undo tables are complete, because it also makes them survive a crash.
    """
    table = journal.identifier
    emptying = [
        sql.SQL("CREATE UNLOGGED TABLE IF NOT EXISTS {} (state text)").format(table),
        # Earlier releases enabled row security.
        sql.SQL("ALTER TABLE {} SET UNLOGGED, DISABLE ROW LEVEL SECURITY").format(table),
        kept_access.forbid_writes(table),
        sql.SQL("DELETE FROM {}").format(table),
    ]
    run_together(session, emptying)
    values = {name: value for name, value in asdict(journal).items() if value is not None}
    version = VERSION if journal.repair is None else REPAIR_VERSION
    state = json.dumps({"version": version, "journal": values}, default=bytes.hex)
    session.execute(sql.SQL("INSERT INTO {} VALUES (%s)").format(table), [state])
    share(session, journal)
    _make_durable(session, journal)
    ((oid,),) = session.execute("SELECT %s::regclass::oid::bigint", [table.as_string(session)])
    return int(oid)


def find(session: Session, name: str, oid: int | None) -> SavedJournal | None:
    """Read a table restore's journal by name, and return it with its table's oid, or None if absent.

    If a crash has emptied the journal and its undo tables, fill them again first.
    """
    found = session.execute(FIND, {"name": name, "oid": oid}).fetchone()
    if found is None:
        return None
    table_oid, schema = found
    key = (schema, name)
    if crash_copy.is_needed(session, key):
        with suppress(CannotDecrypt):  # The journal stays empty, and still proves the commit.
            crash_copy.refill(session, key, list_tables(session, key))
    row = session.execute(sql.SQL("SELECT state FROM {}").format(sql.Identifier(*key))).fetchone()
    state = row[0] if row else ""
    try:
        journal = _parse_journal(json.loads(state)["journal"])
    except ValueError, TypeError, LookupError:
        journal = Journal(schema, name, [])  # Undo refuses it, and it can still be dropped.
    return SavedJournal(replace(journal, schema=schema, name=name), table_oid)


def drop(session: Session, journal: Journal) -> None:
    """Drop the journal and the undo tables."""
    crash_copy.drop(session, journal.key)
    for table in list_tables(session, journal.key):
        session.execute(sql.SQL("DROP TABLE {}").format(sql.Identifier(*table)))
    if journal.schema == journal.name:
        session.execute(sql.SQL("DROP SCHEMA {}").format(sql.Identifier(journal.schema)))


def drop_superseded(session: Session, journal: Journal) -> None:
    """Drop the undo tables of a repair's earlier generations, once its journal is committed.

    Dropping takes six locks for each table, for which an Undo of hundreds of tables has no room.
    """
    superseded = [key for key in list_tables(session, journal.key) if _is_superseded(journal, key)]
    for start in range(0, len(superseded), DROPS_PER_TRANSACTION):
        tables = (sql.Identifier(*key) for key in superseded[start : start + DROPS_PER_TRANSACTION])
        session.execute(sql.SQL("DROP TABLE {}").format(sql.SQL(", ").join(tables)))


def _is_superseded(journal: Journal, table: RelationKey) -> bool:
    _, name = table
    generation = re.match(r"_([0-9]+)_", name.removeprefix(journal.name))
    return journal.repair is not None and generation is not None and int(generation[1]) < journal.generation


def share(session: Session, journal: Journal) -> None:
    """Make the journal readable for the roles that can read every table and sequence that it describes."""
    described = [key for key in list_tables(session, journal.key) if key != journal.key]
    described += [table.key for table in journal.tables]
    described += [position.key for position in journal.sequences]
    kept_access.set_readers(session, journal.key, queries.find_tables(session, described))


def _make_durable(session: Session, journal: Journal) -> None:
    """Make the journal and the undo tables survive a crash, without adding them to a publication."""
    crash_copy.drop(session, journal.key)
    tables = [key for key in list_tables(session, journal.key) if not _is_superseded(journal, key)]
    is_published = bool(queries.list_publications(session, [], [journal.schema]))
    alter = sql.SQL("ALTER TABLE {} SET UNLOGGED" if is_published else "ALTER TABLE {} SET LOGGED")
    run_together(session, [alter.format(sql.Identifier(*table)) for table in tables])
    if is_published:
        crash_copy.create(session, journal.key, tables)


def list_tables(session: Session, journal: RelationKey) -> list[RelationKey]:
    """Return a journal's own table and its undo tables."""
    schema, _ = journal
    return [(schema, name) for (name,) in session.execute(TABLES, journal)]


def _parse_journal(state: dict[str, Any]) -> Journal:
    tables = [_parse_table(table) for table in state["tables"]]
    return Journal(
        schema=state["schema"],
        name=state["name"],
        tables=tables,
        before_rows=_parse_step(state["before_rows"]),
        after_rows=_parse_step(state["after_rows"]),
        created=_parse_keys(state["created"]),
        parents=_parse_keys(state["parents"]),
        linked=_parse_keys(state["linked"]),
        reset_privileges=state["reset_privileges"],
        sequences=[_parse_position(position) for position in state["sequences"]],
        generation=state["generation"],
        monetary=str(state.get("monetary", "")),
        repair=state.get("repair"),
        exclusions=[Exclusion(name, _parse_key(key)) for name, key in state.get("exclusions", [])],
        definitions=state.get("definitions"),
        rewound=[_parse_position(position) for position in state.get("rewound", [])],
        filled=_parse_keys(state.get("filled", [])),
    )


def _parse_table(values: dict[str, Any]) -> RestoredTable:
    return RestoredTable(
        key=_parse_key(values["key"]),
        columns=[DeclaredColumn(**column) for column in values["columns"]],
        created=values["created"],
        untouched=_parse_keys(values["untouched"]),
    )


def _parse_step(values: dict[str, Any]) -> Step:
    return Step(bytes.fromhex(values["script"]), values["drops"])


def _parse_position(values: dict[str, Any]) -> SequencePosition:
    return SequencePosition(_parse_key(values["key"]), values["value"], values["is_called"])


def _parse_keys(pairs: list[list[str]]) -> list[RelationKey]:
    return [_parse_key(pair) for pair in pairs]


def _parse_key(pair: list[str]) -> RelationKey:
    return pair[0], pair[1]
