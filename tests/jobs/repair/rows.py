"""A database in which a mistake is made, with its changes taken from snapshots instead of the WAL."""

import uuid
from dataclasses import dataclass, field
from pathlib import Path

import psycopg
import pytest

from jobs.repair.engine.model.changes import TEXT_SETTINGS, ChangedColumn, Changes, TableChanges, rows_file
from jobs.repair.engine.operations import journal_report, prepare_changes, reverse_changes
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.previewing import preview_changes
from jobs.runtime.risk_log import RiskLog
from jobs.target.tables import journal
from jobs.target.tables.transaction import Transaction
from pgbr.postgres.restore.flags import RestoreFlags
from tests import servers
from tests.servers import APP, SUPERUSER

TABLES = """
SELECT c.oid::bigint, n.nspname::text, c.relname::text, c.oid::regclass::text, c.relkind = 'p'
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND n.nspname !~ '^(pg_|information|pgbr_undo)'
AND c.relname !~ '^pgbr_undo' ORDER BY 2, 3
"""
COLUMNS = """
SELECT attname::text, format_type(atttypid, atttypmod), attnum, quote_ident(attname) FROM pg_attribute
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped AND attgenerated = '' ORDER BY attnum
"""


@dataclass
class Shop:
    """The rows of a table are paired by its column `uid`, if it has one, and otherwise by their text."""

    server: servers.TestServer
    name: str
    folder: Path
    flags: RestoreFlags = field(default_factory=RestoreFlags)
    journal: str = ""

    def connect(self, user=APP):
        return psycopg.connect(self.server.url(self.name, user), autocommit=True, client_encoding="UTF8")

    def run(self, statements, user=APP):
        with self.connect(user) as session:
            session.execute(statements)

    def ask(self, query):
        with self.connect(SUPERUSER) as session:
            return [row[0] if len(row) == 1 else row for row in session.execute(query)]

    def state(self):
        """Return the text of all rows by table."""
        query = "SELECT t::text FROM {} t ORDER BY 1"
        return {
            name: self.ask(query.format(f"{'' if tree else 'ONLY '}{name}"))
            for *_, name, tree in self.ask(TABLES)
        }

    def mistake(self, statements):
        """Commit the statements and return their changes."""
        before = self._snapshot()
        self.run(statements)
        folder, tables = self.folder / uuid.uuid4().hex, []
        folder.mkdir()
        for oid, (table, new) in self._snapshot().items():
            old = before[oid][1]
            if differing := [one for one in dict.fromkeys([*old, *new]) if old.get(one) != new.get(one)]:
                for side, rows in (("old", old), ("new", new)):
                    lines = [b"%d\t%s" % (n, rows[one]) for n, one in enumerate(differing, 1) if one in rows]
                    rows_file(folder, len(tables), side).write_bytes(b"".join(lines))
                tables.append(table)
        return Changes(folder, tables, self.ask("SHOW server_encoding")[0])

    def preview(self, changes, **policy):
        with self.connect() as session:
            return preview_changes(session, changes, self.flags, Policy(**policy))

    def repair(self, changes, accept=(), **policy):
        self.journal = f"pgbr_undo_{uuid.uuid4().hex[:12]}"
        with self.connect() as session, self.connect() as observer:
            report, _ = prepare_changes(
                session,
                changes,
                self.flags,
                Policy(**policy),
                self.journal,
                observer,
                self.connect,
                RiskLog(accept),
            )
            session.execute("COMMIT")
        return report

    def reverse(self, accept=(), **policy):
        """Undo or redo the last repair."""
        with self.connect() as session:
            Transaction(session, self.flags, bool)
            found, _ = journal.find(session, self.journal, None)
            following = reverse_changes(session, found, self.flags, Policy(**policy), RiskLog(accept))
            session.execute("COMMIT")
            journal.drop_superseded(session, following)
        return journal_report(following)

    def _snapshot(self):
        found = {}
        with self.connect(SUPERUSER) as session:
            session.execute(TEXT_SETTINGS)
            encoding = session.info.parameter_status("server_encoding")
            for oid, schema, name, quoted, tree in session.execute(TABLES).fetchall():
                columns = session.execute(COLUMNS, [oid]).fetchall()
                names, rows = [column[3] for column in columns], {}
                query = f"SELECT {', '.join(names)} FROM {'' if tree else 'ONLY'} {quoted}"
                with session.cursor().copy(f"COPY ({query}) TO STDOUT (ENCODING '{encoding}')") as copy:
                    for line in map(bytes, copy):
                        uid = line.rstrip(b"\n").split(b"\t")[names.index("uid")] if "uid" in names else line
                        rows[next((uid, n) for n in range(len(rows) + 1) if (uid, n) not in rows)] = line
                leaves = session.execute("SELECT relid::oid::bigint FROM pg_partition_tree(%s::oid)", [oid])
                described = [ChangedColumn(*column[:3]) for column in columns]
                found[oid] = (
                    TableChanges((schema, name), described, True, oid, [one for (one,) in leaves]),
                    rows,
                )
        return found


on_14_and_18 = pytest.mark.parametrize("shop", [14, 18], indirect=True)


@pytest.fixture
def shop(request, tmp_path):
    server, name = servers.get(getattr(request, "param", 18)), f"rows_{uuid.uuid4().hex[:8]}"
    server.create_database(name)
    yield Shop(server, name, tmp_path)
    server.drop_database(name)


def reasons(report):
    return {
        (conflict.table.removeprefix("public."), conflict.reason): conflict.rows
        for conflict in report.conflicts
    }


def said(report):
    """Return the texts of a report's risks and warnings."""
    return [*(risk.text for risk in report.risks), *report.warnings]
