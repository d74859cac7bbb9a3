"""Following each row through the steps of all transactions that committed among the selected ones.

Steps link the successive versions of a row. The table "followed_rows" has each row that a selected
transaction changed, with its first and last step. A position is reused once its version is gone, so a step
continues the one that created a version at its position most recently. For each step of such a row, the table
"members" has the row's first step.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from psycopg import sql

from jobs.repair.engine.model.changes import Side
from jobs.repair.sources.from_transaction import positions
from pgbr.postgres.client.connection.session import Session, decode_name

# Aborted transactions are not listed, nor those that committed before the first or after the last.
KEEP_COMMITTED = """
CREATE UNLOGGED TABLE commits (xid bigint, is_selected bool, commit_lsn bigint);
COPY commits FROM {path};
ANALYZE commits;
DELETE FROM steps WHERE NOT EXISTS (SELECT FROM commits WHERE commits.xid = steps.xid);
ANALYZE steps
"""
# The WAL does not say where a row moved. Another transaction may have moved it to a partition whose steps are
# not loaded or not logged, so its next insert can be a different row. Such a move counts as a delete.
END_UNSELECTED_MOVES = """
UPDATE steps SET moves = false FROM commits WHERE moves AND commits.xid = steps.xid AND NOT is_selected
"""
# LIMIT forces an index lookup. A join would read all of "links" for each version of a row that has many.
# Positions sort faster than files, of which most are equal.
FOLLOW = """
CREATE UNLOGGED TABLE links AS SELECT previous, lsn FROM (
    SELECT lsn, creates, lag(CASE WHEN creates THEN lsn END) OVER w AS previous
    FROM (
        SELECT lsn, file, old AS tid, false AS creates FROM steps WHERE old IS NOT NULL
        UNION ALL SELECT lsn, coalesce(new_file, file), new, true FROM steps WHERE new IS NOT NULL
    ) AS events WINDOW w AS (PARTITION BY tid, file ORDER BY lsn)
) AS ordered WHERE previous IS NOT NULL AND NOT creates;
CREATE UNIQUE INDEX ON links (previous);
CREATE INDEX ON links (lsn);
ANALYZE links;
CREATE UNLOGGED TABLE members AS WITH RECURSIVE selected AS (
    SELECT lsn FROM steps JOIN commits USING (xid) WHERE is_selected
), earlier (lsn) AS (
    SELECT previous FROM links JOIN selected USING (lsn)
    UNION SELECT previous FROM earlier,
        LATERAL (SELECT previous FROM links WHERE lsn = earlier.lsn LIMIT 1) link
), members (head, lsn) AS (
    SELECT lsn, lsn FROM (TABLE selected UNION TABLE earlier) AS reached
    WHERE NOT EXISTS (SELECT FROM links WHERE links.lsn = reached.lsn)
    UNION ALL
    SELECT head, next.lsn FROM members,
        LATERAL (SELECT lsn FROM links WHERE previous = members.lsn LIMIT 1) next
) TABLE members;
ANALYZE members;
CREATE UNLOGGED TABLE followed_rows AS
SELECT head, max(lsn) AS tail, NOT bool_and(is_selected) AS is_interleaved
FROM members JOIN steps USING (lsn) JOIN commits USING (xid) GROUP BY head;
ANALYZE followed_rows
"""
POSITIONS = {
    "old": """
        CREATE UNLOGGED TABLE positions AS SELECT head AS lsn, file, old AS tid
        FROM followed_rows JOIN steps ON lsn = head WHERE old IS NOT NULL
    """,
    "new": """
        CREATE UNLOGGED TABLE positions AS SELECT head AS lsn, coalesce(new_file, file) AS file, new AS tid
        FROM followed_rows JOIN steps ON lsn = tail WHERE new IS NOT NULL
    """,
}
INTERLEAVED = (
    "SELECT file, (head - '0/0')::bigint FROM followed_rows JOIN steps ON lsn = head WHERE is_interleaved"
)


def follow(session: Session, folder: Path, files: Collection[str]) -> None:
    """Create "followed_rows" from the files "steps" and "commits" in the server's `folder`."""
    positions.load_steps(session, folder / "steps", files)
    session.execute(sql.SQL(KEEP_COMMITTED).format(path=str(folder / "commits")))
    session.execute(END_UNSELECTED_MOVES)
    session.execute(positions.JOIN_MOVES)
    session.execute(FOLLOW)


def find_positions(session: Session, folder: Path, files: Collection[str], side: Side) -> dict[str, int]:
    """Create "positions" as `positions.find_positions` does."""
    follow(session, folder, files)
    session.execute(POSITIONS[side])
    return positions.count_positions(session, files)


def interleaved_rows(session: Session) -> list[tuple[str, int]]:
    """Return the file and number of each row that another transaction has changed too."""
    return [(decode_name(file), number) for file, number in session.execute(INTERLEAVED)]
