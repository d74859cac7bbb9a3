"""Finding the planned changes that would violate a constraint, or cascade to rows that were written later."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import count

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.planning import trees, violations
from jobs.repair.engine.staging.staged import NO_CONFLICT, Staged, has_rows, number_list
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import (
    CASCADE,
    NO_ACTION,
    Check,
    End,
    Reference,
    UniqueIndex,
    as_text,
    qualified,
    same_text,
)
from jobs.runtime.interface import JobFailed
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_ROUNDS = 100
WRITTEN = "pgbr_action IN ('insert', 'update')"
REPLACED = "pgbr_action IN ('update', 'delete')"

# The table whose rows have a conflict, the reason, and a query for their numbers.
Rule = tuple[Staged, str, str]


class TooManyRounds(JobFailed):
    """The checks keep finding conflicts."""


def find_repeated_keys(session: Session, staged: Staged) -> None:
    """Set `staged.has_repeated_keys`. The plan must have only the rows to insert."""
    if index := staged.live.identity:
        columns = zip(index.expressions, index.collations, strict=True)
        key = ", ".join(column + collation for column, collation in columns)
        repeated = [f"{table} GROUP BY {key} HAVING count(*) > 1" for table in (staged.plan, staged.new)]
        staged.has_repeated_keys = has_rows(session, " UNION ALL SELECT FROM ".join(repeated))


def find_conflicts(
    session: Session, tables: Sequence[Staged], references: Sequence[Reference], max_rounds: int
) -> None:
    """Mark the rows of the plans that have a conflict."""
    constraints = catalog.constraints(session, [staged.live.table for staged in tables])
    indexes: list[tuple[Staged, UniqueIndex]] = []
    evaluated: list[tuple[Staged, Check]] = []
    statements: list[str] = []
    for staged, (checks, own_indexes) in zip(tables, constraints, strict=True):
        checks += [violations.generation_check(column, "update") for column in staged.regenerated]
        statements += violations.marking_statements(staged, checks)
        statements.append(_analysis(staged))
        statements += _indexing_for_exclusions(staged, own_indexes)
        evaluated += [(staged, check) for check in checks]
        for index in own_indexes:
            indexes.append((staged, index))
            evaluated.append((staged, violations.index_check(index)))

    def check_plans() -> None:
        run_together(session, statements)
        _run_rounds(session, tables, indexes, references, max_rounds)

    violations.without_failing_rows(session, check_plans, evaluated)
    for staged in tables:
        if tree := trees.moved_tree(staged):
            trees.include_renumbered(session, staged, tree)


def _indexing_for_exclusions(staged: Staged, indexes: Sequence[UniqueIndex]) -> Iterator[str]:
    """Yield the statements that create `staged.written`, if exclusion constraints apply.

    Their operators cannot be hashed, so without an index every pair of rows would be compared. An index on
    the plan itself would have to compute the values of rows with conflicts.
    """
    definitions = [index.exclusion for index in indexes if index.exclusion]
    if definitions and (staged.has_inserts or staged.changed):
        rows = violations.final_rows(staged, violations.IS_PENDING)
        yield f"CREATE TEMPORARY TABLE {staged.written} AS {rows}"
        for definition in definitions:
            yield f"CREATE INDEX ON {staged.written} {definition}"
        yield f"ANALYZE {staged.written} (pgbr_n)"


def _run_rounds(
    session: Session,
    tables: Sequence[Staged],
    indexes: Sequence[tuple[Staged, UniqueIndex]],
    references: Sequence[Reference],
    max_rounds: int,
) -> None:
    """Apply the rules until they find nothing. Skipping a row can cause conflicts, as for its children."""
    by_oid = {staged.live.table.oid: staged for staged in tables}
    for number in count(1):
        checks = _Round(number, by_oid)
        if not _mark(session, checks.rules(indexes, references), number):
            return
        for key in references:
            checks.delete_unreplaced(session, key)
        if number == max_rounds:
            raise TooManyRounds(
                f"Rows have conflicts, which spread through a chain of more than {max_rounds} rows that "
                "refer to each other. Restore the tables into a new database, and copy the rows manually."
            )


def _mark(session: Session, rules: Sequence[Rule], number: int) -> bool:
    """Apply the rules of a round, and return whether they found any conflict."""
    statements = []
    for staged, reason, query in rules:
        statements.append(f"""
            WITH found AS MATERIALIZED ({query})
            UPDATE {staged.plan.table} p SET pgbr_conflict = {sql.quote(reason)}, pgbr_round = {number}
            WHERE {staged.plan.owns("p")} AND pgbr_round = {NO_CONFLICT}
            AND pgbr_n IN (SELECT pgbr_n FROM found)""")
    analyses = set()
    for (staged, _, _), result in zip(rules, run_together(session, statements), strict=True):
        if result.rowcount:
            analyses.add(_analysis(staged))
    run_together(session, analyses)
    return bool(analyses)


def _analysis(staged: Staged) -> str:
    """Return the ANALYZE after new conflicts. Expecting one where there are many makes joins quadratic."""
    return f"ANALYZE {staged.plan.table} (pgbr_round, pgbr_conflict, pgbr_action)"


def conflicting_rows(staged: Staged, index: UniqueIndex) -> str:
    """Return a query for the positions of the live rows that have a conflict's value in an index."""
    values, equal = _index_values(index)
    reason = sql.quote(reasons.TAKEN.format(index.name))
    return f"""SELECT l.tableoid, l.ctid
        FROM (SELECT {values} FROM {violations.final_rows(staged, f"pgbr_conflict = {reason}")} p) i
        JOIN (SELECT tableoid, ctid, {values} FROM {index.source} WHERE {index.condition}) l ON {equal}"""


def _index_values(index: UniqueIndex) -> tuple[str, str]:
    """Return a select list with a row's values in an index, and the condition that those of i and l clash."""
    names = [f"pgbr_k{number}" for number in range(len(index.expressions))]
    values = ", ".join(f"{one} AS {name}" for one, name in zip(index.expressions, names, strict=True))
    lefts = qualified("i", names)
    rights = qualified("l", names)
    operators = index.operators
    if index.nulls_equal:  # Arrays treat NULLs as equal and, unlike IS NOT DISTINCT FROM, can be hashed.
        lefts = [f"ARRAY[{one}]" for one in lefts]
        rights = [f"ARRAY[{one}]" for one in rights]
        operators = ["="] * len(names)
    return values, catalog.compare(lefts, operators, rights, index.collations)


@dataclass(frozen=True)
class _Round:
    """The rules of one round. They ignore its own findings, so that their order does not matter."""

    number: int
    tables: dict[int, Staged]

    def rules(
        self, indexes: Sequence[tuple[Staged, UniqueIndex]], references: Sequence[Reference]
    ) -> list[Rule]:
        """Return the rules for the unique indexes, for both ends of each foreign key, and for trees."""
        rules: list[Rule] = []
        for staged, index in indexes:
            rules += self.unique_rules(staged, index)
            if staged.has_repeated_keys and index == staged.live.identity:
                rules.append((staged, reasons.TAKEN.format(index.name), self._sharing_live_rows(staged)))
        for staged in self.tables.values():
            if self.number == 1:
                written = f"SELECT pgbr_n FROM {staged.planned('insert', 'update')} p"
                for reason, numbers in staged.early_conflicts.items():
                    rules.append((staged, reason, f"{written} WHERE pgbr_n IN ({number_list(numbers)})"))
        for key in references:
            rules += self.child_rules(key)
            rules += self.parent_rules(key)
            rules += self.reuse_rules(key)
        for staged in self.tables.values():
            for key in staged.named_references:
                rules += self.child_rules(key, is_enforced=False)
                rules += self.reuse_rules(key, is_enforced=False)
            if not staged.may_overlap and (tree := trees.moved_tree(staged)):
                rows = trees.breaking_rows(staged, tree, f"pgbr_round >= {self.number}")
                rules.append((staged, trees.reason_for(tree), rows))
        return rules

    def planned(self, staged: Staged, condition: str) -> str:
        """Return a subquery for the changes that had no conflict at the start of the round."""
        return violations.final_rows(staged, f"pgbr_round >= {self.number} AND {condition}")

    def unique_rules(self, staged: Staged, index: UniqueIndex) -> Iterator[Rule]:
        """Yield the rules for a value that a live row or another written one has. Neither may give way."""
        may_update = staged.updates_any(index.key) if index.key else bool(staged.changed)
        if not (staged.has_inserts or may_update):
            return
        values, equal = _index_values(index)
        incoming = f"""(SELECT pgbr_n, pgbr_action, pgbr_leaf, pgbr_tid, {values}
            FROM {self.planned(staged, WRITTEN)} p WHERE {index.condition})"""
        # Deletes run first, then updates in no particular order, then inserts.
        gives_way = f"""w.pgbr_action = 'delete' OR {index.deferrable} OR i.pgbr_action = 'insert'
            OR w.pgbr_n = i.pgbr_n"""
        reason = reasons.TAKEN.format(index.name)
        identity = catalog.column_list(["tableoid", "ctid", *staged.live.key])
        taken = f"""
            SELECT i.pgbr_n FROM {incoming} i
            JOIN (SELECT {identity}, {values} FROM {index.source} WHERE {index.condition}) l ON {equal}
            LEFT JOIN {self.planned(staged, REPLACED)} w ON {staged.is_row("w", "l")}
            WHERE w.pgbr_n IS NULL OR NOT ({gives_way})"""
        yield staged, reason, taken
        may_clash = staged.changed or staged.has_repeated_keys or index != staged.live.identity
        if may_clash and self.number == 1:  # Later rounds have only fewer rows to write.
            if index.exclusion:
                incoming = f"(SELECT pgbr_n, {values} FROM {staged.written} WHERE {index.condition})"
            other = f"SELECT FROM {incoming} l WHERE {equal} AND l.pgbr_n <> i.pgbr_n"
            yield staged, reason, f"SELECT i.pgbr_n FROM {incoming} i WHERE EXISTS ({other})"

    def _sharing_live_rows(self, staged: Staged) -> str:
        """Return a query for the changes of duplicates, of which only one live row is left."""
        return f"""SELECT unnest(array_agg(pgbr_n)) AS pgbr_n FROM {self.planned(staged, REPLACED)} p
            GROUP BY pgbr_leaf, pgbr_tid HAVING count(*) > 1"""

    def child_rules(self, key: Reference, *, is_enforced: bool = True) -> Iterator[Rule]:
        """Yield the rules for rows that get a reference to a parent, which must be the right one."""
        child, parent = self.tables.get(key.child.root), self.tables.get(key.parent.root)
        columns = key.child.columns
        if child is None or not (child.has_inserts or child.updates_any(columns)):
            return
        has_reference = " AND ".join(f"{column} IS NOT NULL" for column in qualified("c", columns))
        rows = f"SELECT c.pgbr_n FROM {self._written(child, key.child)} c WHERE {has_reference}"
        if child.changed:
            rows += f""" AND NOT EXISTS (SELECT FROM {key.child.source} l
                WHERE {child.is_row("c", "l")} AND ({same_text("c", "l", columns)}) IS TRUE)"""
        matches = key.matches("x", "c")
        if parent is not None:
            # Another row may have taken the key of a parent that is skipped, and must not get its children.
            skipped = f"pgbr_round < {self.number}"
            reason = reasons.PARENT_SKIPPED.format(key.parent.name)
            inserted = f"(SELECT * FROM {parent.plan} WHERE {skipped} AND pgbr_action = 'insert')"
            updated = f"""(SELECT o.* FROM {parent.pairs}
                WHERE pgbr_n IN (SELECT pgbr_n FROM {parent.plan} WHERE {skipped})
                AND NOT {key.same_key("o", "n")})"""
            for parents in (inserted, updated):
                in_scope = f"(SELECT * FROM {parents} p WHERE {key.parent.scope})"
                yield child, reason, f"{rows} AND EXISTS (SELECT FROM {in_scope} x WHERE {matches})"
        if has_reused_key := child.reused_key_conditions.get(key.parent.root):
            has_other_parent = self._exists_untouched(key.parent, f"{matches} AND {has_reused_key}")
            yield child, reasons.PARENT_REUSED.format(key.parent.name), f"{rows} AND {has_other_parent}"
        if not is_enforced:
            return
        absent = f"NOT {self._exists_untouched(key.parent, matches)}"
        if parent is not None:
            absent += f" AND NOT {self._exists_written(parent, key.parent, matches)}"
        yield child, reasons.PARENT_MISSING.format(key.parent.name), f"{rows} AND {absent}"

    def parent_rules(self, key: Reference) -> Iterator[Rule]:
        """Yield the rules for rows that give up a referenced value, which would cascade or fail.

        A key that is only spelled differently keeps its children. But the server runs any ON UPDATE action
        for it, which is harmless only as a cascade to children that get the same spelling from the repair.
        """
        parent, columns = self.tables.get(key.parent.root), key.parent.columns
        if parent is None or not (parent.has_deletes or parent.updates_any(columns)):
            return
        rows = f"""SELECT p.pgbr_n FROM {self.planned(parent, REPLACED)} p
            JOIN {key.parent.source} l ON {parent.is_row("p", "l")}
            WHERE (p.pgbr_action = 'delete' OR NOT {same_text("p", "l", columns)})"""
        keeps_key = f"p.pgbr_action = 'update' AND {key.same_key('p', 'l')}"
        if key.on_update == NO_ACTION:
            rows += f" AND NOT ({keeps_key})"
        is_child = key.matches("l", "x")
        reason = reasons.REFERRED_TO.format(key.child.name)
        yield parent, reason, f"{rows} AND {self._exists_untouched(key.child, is_child)}"
        child = self.tables.get(key.child.root)
        if child is None:
            return
        if key.on_update == CASCADE:
            same_spelling = f"{as_text('p', columns)} = {as_text('x', key.child.columns)}"
            is_child += f" AND NOT ({keeps_key} AND {same_spelling})"
        if parent.distrusts_keys:  # After `delete_unreplaced`, the old row's children are skipped instead.
            rows += f" AND p.pgbr_n IN (SELECT pgbr_n FROM {parent.new})"
        yield parent, reason, f"{rows} AND {self._exists_written(child, key.child, is_child)}"

    def reuse_rules(self, key: Reference, *, is_enforced: bool = True) -> Iterator[Rule]:
        """Yield the rules that keep a child from passing to another parent with the same key."""
        parent, child = self.tables.get(key.parent.root), self.tables.get(key.child.root)
        if parent is None or not parent.distrusts_keys:
            return
        # A child that the repair leaves alone was written for the new parent, which must therefore stay.
        is_child = key.matches("l", "x")
        if not is_enforced:  # The old parent's children can outlive it.
            is_child += " AND age(x.xmin) <= age(l.xmin)"
        has_child = self._exists_untouched(key.child, is_child)
        replaced = f"""SELECT pgbr_n FROM {self.planned(parent, "pgbr_action = 'update'")} p
            JOIN {parent.displaced} USING (pgbr_n)
            JOIN {key.parent.source} l ON {parent.is_row("p", "l")}"""
        yield parent, reasons.REUSED_KEY, f"{replaced} WHERE {has_child}"
        if child is not None:
            yield child, reasons.PARENT_SKIPPED.format(key.parent.name), self._orphans(key, parent, child)

    def delete_unreplaced(self, session: Session, key: Reference) -> None:
        """Plan to delete the mistake's rows whose place an old row cannot take, because its parent is lost.

        If they stayed, their own parents would have to stay too, and the conflict would spread to new rows.
        """
        parent, child = self.tables.get(key.parent.root), self.tables.get(key.child.root)
        if not (parent and child and parent.distrusts_keys and child.distrusts_keys):
            return
        tables = (child.plan, child.old, child.interleaved, child.displaced)
        last = ", ".join(f"(SELECT max(pgbr_n) FROM {table})" for table in tables)
        deletes = f"""
            SELECT greatest({last}) + row_number() OVER (), 'delete', p.pgbr_leaf, p.pgbr_tid,
                {", ".join(qualified("n", child.names))}
            FROM {child.pairs} JOIN {child.plan} p USING (pgbr_n)
            WHERE n.pgbr_replaces AND NOT {same_text("o", "n", key.child.columns)}
            AND pgbr_n IN ({self._orphans(key, parent, child)})
            AND NOT EXISTS (SELECT FROM {child.plan} x
                WHERE x.pgbr_action = 'delete' AND (x.pgbr_leaf, x.pgbr_tid) = (p.pgbr_leaf, p.pgbr_tid))"""
        names = ["pgbr_action", "pgbr_leaf", "pgbr_tid", *child.names]
        if session.execute(child.plan.insert(names, deletes)).rowcount:
            child.has_deletes = True
            session.execute(_analysis(child))

    def _orphans(self, key: Reference, parent: Staged, child: Staged) -> str:
        """Return a query for the old children whose parent does not get its key back from another row."""
        names = [column.name for column in parent.live.columns if column.name in parent.names]
        lost = f"""(SELECT d.* FROM {parent.displaced} d
            JOIN {parent.live.source} l ON {parent.live.same_key("l", "d")}
            WHERE NOT {same_text("l", "d", names)}
            AND NOT EXISTS (SELECT FROM {self.planned(parent, WRITTEN)} p WHERE p.pgbr_n = d.pgbr_n))"""
        keeps_parent = f"NOT n.pgbr_replaces AND {same_text('o', 'n', key.child.columns)}"
        return f"""SELECT c.pgbr_n FROM {self._written(child, key.child)} c
            WHERE EXISTS (SELECT FROM {lost} x WHERE {key.matches("x", "c")})
            AND NOT EXISTS (SELECT FROM {child.pairs} WHERE pgbr_n = c.pgbr_n AND {keeps_parent})"""

    def _exists_untouched(self, end: End, condition: str) -> str:
        """Return SQL for whether a live row x, which is neither updated nor deleted, meets a condition."""
        if staged := self.tables.get(end.root):
            replaced = self.planned(staged, REPLACED)
            condition += f" AND NOT EXISTS (SELECT FROM {replaced} w WHERE {staged.is_row('w', 'x')})"
        return f"EXISTS (SELECT FROM {end.source} x WHERE {condition})"

    def _exists_written(self, staged: Staged, end: End, condition: str) -> str:
        """Return SQL for whether a row x meets a condition after its insert or update."""
        return f"EXISTS (SELECT FROM {self._written(staged, end)} x WHERE {condition})"

    def _written(self, staged: Staged, end: End) -> str:
        return self.planned(staged, f"{WRITTEN} AND {end.scope}")
