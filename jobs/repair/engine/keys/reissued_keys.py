"""Tell an edited row from another row that was given its key again.

`jobs.repair.keys.verdict` decides which keys may have been issued again. For the source's rows with those
keys, a file has the key's number and some digests: one of the whole row, and one of each group of columns
that identifies a row. A live row is the same row if it shares one of them.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import product

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.changes import PARTS, Changes, ReissuedKeys, rows_file
from jobs.repair.engine.model.conventions import bookkeeping_of
from jobs.repair.engine.staging.staged import COPY_BYTES, Staged, set_conflict
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Description, Reference, as_text, qualified, same_text
from jobs.repair.engine.tables.key_columns import SequenceColumn, identifies_rows, numbered_key
from jobs.target.tables import queries, sequences
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.util.files import exists
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

MIN_ROWS = 10  # Fewer may all differ by chance, as in a column with a status.
MAX_ROWS_READ = 10_000
MAX_COMPARED_COLUMNS = 40
MAX_WHOLE_BYTES = 8 * 2**20  # Of a larger file of digests, only those that the changes need are loaded.
MAX_NUMBERS = 1_000_000  # They take about 80 MB of the worker's memory.
NUMBER = re.compile(rb"0*([0-9]{1,30})")  # 42 in INV-0042


def identifying_columns(
    session: Session,
    live: Description,
    key: SequenceColumn,
    old_rows: str,
    names: Sequence[str],
    *,
    needs_difference: bool = False,
) -> list[list[int]]:
    """Return the groups of columns by their numbers. `old_rows` is a subquery with the columns `names`.

    A column identifies a row if it is unique, or if its old values all differ. One timestamp or UUID is
    enough. Texts can be equal by chance, so all must be. Those that are made from the key never count.

    If only a difference suggests another row, less is enough: any one such text, all texts together, or all
    columns but one. A row that was only renamed or edited then stays the same row.
    """
    unique = [index.expressions for index in catalog.unique_indexes(session, live.table)]
    groups = [[column.number for column in live.columns if column.name in names]]
    texts = []
    for column in live.columns:
        is_enough = column.base_type.startswith(("timestamp", "uuid"))
        is_text = bool(column.collate) and not column.has_default
        if column.name not in names or column.name in live.key or not (is_enough or is_text):
            continue
        value = f'o.{quote_identifier(column.name)}::text COLLATE "C"'
        ((rows, all_differ, is_from_key),) = session.execute(f"""
            SELECT count(*), count(DISTINCT {value}) = count(*),
                bool_and(strpos({value}, {key.number("o")}::text) > 0)
            FROM (SELECT * FROM {old_rows} o LIMIT {MAX_ROWS_READ}) o""")
        is_unique = [column.name] in unique or [quote_identifier(column.name)] in unique
        if not (all_differ and (is_unique or rows >= MIN_ROWS)):
            continue
        if is_enough:
            groups.append([column.number])
        elif not is_from_key:
            texts.append(column.number)
    if needs_difference:
        return [*groups, *([number] for number in texts), *_groups_of_edited_rows(live, names)]
    return [*groups, texts] if texts else groups


def _groups_of_edited_rows(live: Description, names: Sequence[str]) -> list[list[int]]:
    columns = [one for one in live.columns if one.name in names and not bookkeeping_of(one.name)]
    numbers = [column.number for column in columns][:MAX_COMPARED_COLUMNS]
    texts = [column.number for column in columns if column.collate and not column.has_default]
    return [texts, *([other for other in numbers if other != number] for number in numbers)]


def digests(live: Description, groups: list[list[int]], alias: str) -> str:
    """Return the array of a row's digests. A group with a column that was dropped since has none."""
    names = {column.number: column.name for column in live.columns}
    found = []
    for seed, group in enumerate(groups):
        if names.keys() >= set(group):
            found.append(f"hashtextextended({as_text(alias, [names[number] for number in group])}, {seed})")
    return f"ARRAY[{', '.join(found)}]::bigint[]"


def load_conditions(session: Session, changes: Changes) -> dict[int, str]:
    """Return for each table's OID the condition that its live row x has a reused key."""
    conditions = {}
    for reissued in changes.reissued:
        for table in queries.tables_by_oid(session, [reissued.oid]):
            live = catalog.describe(session, table)
            # The stricter rules of `reused_keys` apply to an emptied table, but they compare whole keys.
            if table.key in changes.emptied and len(live.key) == 1:
                continue
            if key := numbered_key(session, live):
                conditions[table.oid] = _load_condition(session, live, key, reissued, changes)
    _add_extending_tables(session, conditions)
    return conditions


def key_references(session: Session, tables: Sequence[Table]) -> list[Reference]:
    """Return the foreign keys that are part of their table's key, as in a profile with its user's ID."""
    described = catalog.describe_all(session, tables)
    found = []
    for link in catalog.references(session, tables):
        child = described.get(link.child.root)
        if child and set(child.key).issuperset(link.child.columns):
            found.append(link)
    return found


def _add_extending_tables(session: Session, conditions: dict[int, str]) -> None:
    """A row whose key refers to a row with a reused key has a reused key too."""
    pending = list(conditions)
    while pending:
        parents = queries.tables_by_oid(session, pending)
        children = {one.child.root for one in catalog.references(session, parents)} - conditions.keys()
        pending = []
        tables = queries.tables_by_oid(session, list(children))
        keys = key_references(session, tables)
        for child in tables:
            links = [key for key in keys if key.child.root == child.oid and key.parent.root in conditions]
            if links:
                conditions[child.oid] = f"({' OR '.join(_refers_to(link, conditions) for link in links)})"
                pending.append(child.oid)


def _refers_to(link: Reference, conditions: dict[int, str]) -> str:
    """The child x gets the alias c first, so that x can stand for its parent."""
    return f"""EXISTS (
        SELECT FROM (SELECT {", ".join(qualified("x", link.child.columns))}) c, {link.parent.source} x
        WHERE {link.matches("x", "c")} AND {conditions[link.parent.root]})"""


def _load_condition(
    session: Session, live: Description, key: SequenceColumn, reissued: ReissuedKeys, changes: Changes
) -> str:
    number = key.number("x")
    condition = f"{number} > {reissued.after}"
    if not reissued.was_truncated and session.execute(sequences.INCREMENT, key.sequence).rowcount:
        position = f"SELECT last_value - (NOT is_called)::int FROM {catalog.quoted(key.sequence)}"
        condition += f" AND {number} <= greatest({reissued.reached}, ({position}))"
    if not reissued.groups:
        return condition
    known = f"pg_temp.pgbr_digests_{reissued.oid}"
    session.execute(f"CREATE TEMPORARY TABLE {known} (number numeric, digests bigint[])")
    path = reissued.path(changes.folder)
    numbers = None
    if path.stat().st_size > MAX_WHOLE_BYTES and _is_referred_to_by_number(session, live, key):
        numbers = _numbers_in(changes)
    with path.open("rb") as file, session.cursor().copy(f"COPY {known} FROM STDIN") as copy:
        while lines := file.readlines(COPY_BYTES):
            if numbers is not None:
                lines = [line for line in lines if _first_number(line) in numbers]
            copy.write(b"".join(lines))
        # These rows tell a number that the source lacks from one whose digests were left out.
        copy.write(b"".join(one + b"\t\\N\n" for one in numbers or ()))
    session.execute(f"CREATE INDEX ON {known} (number); ANALYZE {known} (number)")
    is_same = f"bool_or(k.digests && {digests(live, reissued.groups, 'x')})"
    if changes.is_set:  # A row that was inserted between the commits has no digests.
        is_same = f"COALESCE({is_same}, false)"
    has_reused_key = f"NOT {is_same}"
    if numbers is not None:  # A key that the changes do not have, as from a column's default, is not trusted.
        has_reused_key += " OR count(*) = 0"
    return f"{condition} AND (SELECT {has_reused_key} FROM {known} k WHERE k.number = {number})"


def _is_referred_to_by_number(session: Session, live: Description, key: SequenceColumn) -> bool:
    """Return whether every foreign key to the table includes the numbered column."""
    links = catalog.references(session, [live.table])
    return all(key.name in link.parent.columns for link in links if link.parent.root == live.table.oid)


def _first_number(line: bytes) -> bytes:
    match = NUMBER.search(line)
    return match[1] if match else b""


def _numbers_in(changes: Changes) -> set[bytes] | None:
    """Return all numbers in the changed rows, which include their parents' keys, or None if too many."""
    numbers: set[bytes] = set()
    for index, part in product(range(len(changes.tables)), PARTS):
        path = rows_file(changes.folder, index, part)
        if not exists(path):
            continue
        with path.open("rb") as file:
            for line in file:
                numbers.update(NUMBER.findall(line))
                if len(numbers) > MAX_NUMBERS:
                    return None
    return numbers


def mark_reissued(session: Session, staged: Staged) -> None:
    """Mark the changes whose key belongs to another row now. `conflicts` has the rule for their children."""
    has_reused_key = staged.reused_key_conditions.get(staged.live.table.oid)
    if not has_reused_key:
        return
    if staged.has_inserts and len(staged.live.key) > 1:
        _mark_by_number(session, staged, has_reused_key)
    is_the_mistakes_row = "false"
    if not staged.changes.is_compared:
        is_the_mistakes_row = f"""EXISTS (SELECT FROM {staged.new} n
            WHERE {staged.live.same_key("n", "x")} AND {same_text("n", "x", staged.names)})"""
    if staged.is_set:  # The new form of a combined change is a copy of the live row.
        is_the_mistakes_row += f" AND NOT EXISTS (SELECT FROM {staged.commits} c WHERE c.pgbr_row = p.pgbr_n)"
    # Trusting the key of a row that a transaction deleted would not bring it back, so that keeps its reason.
    actions = "'update', 'insert'" if staged.changes.is_compared else "'update'"
    session.execute(f"""
        UPDATE {staged.plan.table} p SET {set_conflict(reasons.REUSED_KEY)}, pgbr_columns = NULL
        FROM {staged.rows} x WHERE {staged.live.same_key("x", "p")} AND p.pgbr_action IN ({actions})
        AND {staged.plan.owns("p")} AND {has_reused_key} AND NOT ({is_the_mistakes_row})""")


def _mark_by_number(session: Session, staged: Staged, has_reused_key: str) -> None:
    """Mark the returning rows whose ID was reused, where a key such as (id, created_at) allows both."""
    live = staged.live
    key = numbered_key(session, live)
    if key and key.is_plain and identifies_rows(session, live, key.name):
        session.execute(f"""
            UPDATE {staged.plan.table} p SET {set_conflict(reasons.REUSED_KEY)}
            FROM {live.source} x WHERE p.pgbr_action = 'insert' AND p.pgbr_conflict IS NULL
            AND {staged.plan.owns("p")} AND {key.number("x")} = {key.number("p")} AND {has_reused_key}""")
