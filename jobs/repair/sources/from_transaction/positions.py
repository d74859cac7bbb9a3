"""Pairing the old and new row versions of a transaction, in tables on the recovered server.

The result is the table "positions": the versions that are visible on one side of the commit, each with the
LSN of the row's first step as its number. Versions that the transaction itself replaced are left out.
"""

from __future__ import annotations

import json
from collections.abc import Collection
from pathlib import Path

from psycopg import sql

from jobs.repair.engine.model.changes import Side
from pgbr.postgres.client.connection.session import Session

# COPY would compare each row with all elements of an array, but it bisects the keys of a JSON object.
LOAD = """
CREATE UNLOGGED TABLE steps (
    lsn pg_lsn, file text COLLATE "C", old tid, new tid, moves bool, xid bigint,
    new_file text COLLATE "C", new_lsn pg_lsn);
COPY steps (lsn, file, old, new, moves, xid) FROM {path} (FREEZE, NULL '') WHERE {files}::jsonb ? file;
SET default_statistics_target = 10;
ANALYZE steps
"""
# A move is a delete and then an insert into another partition. Triggers may write to other tables in between.
JOIN_MOVES = """
WITH ordered AS (
    SELECT lsn, file, moves, lead(lsn) OVER w AS next_lsn, lead(file) OVER w AS next_file,
        lead(old) OVER w AS next_old, lead(new) OVER w AS next_new
    FROM steps JOIN files USING (file) WHERE root <> relation AND EXISTS (SELECT FROM steps WHERE moves)
    WINDOW w AS (PARTITION BY root, xid ORDER BY lsn)
), pairs AS (
    SELECT * FROM ordered WHERE moves AND next_old IS NULL AND next_file <> file
), inserts AS (
    DELETE FROM steps USING pairs WHERE steps.lsn = next_lsn
)
UPDATE steps SET new_file = next_file, new = next_new, new_lsn = next_lsn
FROM pairs WHERE steps.lsn = pairs.lsn
"""
# The steps that end a version which an earlier step created.
LATER = """
CREATE UNLOGGED TABLE later AS SELECT * FROM steps s WHERE EXISTS (
    SELECT FROM steps e WHERE e.new IS NOT NULL AND coalesce(e.new_file, e.file) = s.file AND e.new = s.old);
CREATE UNIQUE INDEX ON later (old, file);
ANALYZE later
"""
POSITIONS = {
    "old": """
        DELETE FROM steps USING later WHERE steps.lsn = later.lsn; DELETE FROM steps WHERE old IS NULL;
        ALTER TABLE steps RENAME old TO tid; ALTER TABLE steps RENAME TO positions
    """,
    # LIMIT forces an index lookup. A join would read all of "later" for each version of a row that has many.
    "new": """
        CREATE UNLOGGED TABLE positions AS WITH RECURSIVE versions (lsn, file, tid) AS (
            SELECT lsn, coalesce(new_file, file), new FROM steps s
            WHERE new IS NOT NULL AND NOT EXISTS (SELECT FROM later WHERE later.lsn = s.lsn)
            UNION ALL
            SELECT v.lsn, coalesce(l.new_file, l.file), l.new FROM versions v, LATERAL (
                SELECT * FROM later WHERE old = v.tid AND file = v.file AND new IS NOT NULL LIMIT 1) l
        )
        SELECT * FROM versions v WHERE NOT EXISTS (SELECT FROM later WHERE old = v.tid AND file = v.file)
    """,
}
NEW_OF_SINGLE_STEPS = """
CREATE UNLOGGED TABLE positions AS
SELECT lsn, coalesce(new_file, file) AS file, new AS tid FROM steps WHERE new IS NOT NULL
"""
MAX_FILES_WITHOUT_INDEX = 8


def find_positions(session: Session, steps: Path, files: Collection[str], side: Side) -> dict[str, int]:
    """Create "positions" from the steps in `files`, and return its number of rows by file.

    The table "files" must have each file's `relation`, and the `root` of its partition tree.
    """
    load_steps(session, steps, files)
    if side == "new":
        session.execute(JOIN_MOVES)
    session.execute(LATER)
    if side == "new" and not session.execute("SELECT FROM later LIMIT 1").rowcount:
        session.execute(NEW_OF_SINGLE_STEPS)  # This saves an index lookup for each row.
    else:
        session.execute(POSITIONS[side])
    return count_positions(session, files)


def load_steps(session: Session, steps: Path, files: Collection[str]) -> None:
    session.execute(sql.SQL(LOAD).format(path=str(steps), files=json.dumps(dict.fromkeys(files))))


def count_positions(session: Session, files: Collection[str]) -> dict[str, int]:
    if len(files) > MAX_FILES_WITHOUT_INDEX:
        session.execute("CREATE INDEX ON positions (file)")
    session.execute("ANALYZE positions (file, tid)")
    counts = session.execute("SELECT file, count(*) FROM positions GROUP BY file")
    return {file.decode(): count for file, count in counts}
