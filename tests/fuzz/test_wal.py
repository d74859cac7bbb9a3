"""Damaged WAL is read to its end or refused with a clear error, in bounded time and memory."""

import tracemalloc
from contextlib import suppress

import pytest
from hypothesis import event, given
from hypothesis import strategies as st

from pgbr.postgres.wal.commits import CommitReader
from pgbr.postgres.wal.heap import changes_in
from pgbr.postgres.wal.lsn import segment_name, segment_start
from pgbr.postgres.wal.rows import WrongLayout, split_row
from pgbr.postgres.wal.waldump import UnreadableWal
from pgbr.postgres.wal.walker import Walker
from tests.fuzz.profile import examples
from tests.jobs.pitr import sources
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.pitr.streamed import SEGMENT, run

pytestmark = pytest.mark.slow

PIECE_BYTES, SHAPES = 2**14, [(4, 4), (-1, 4)]
WRITES = [
    "CHECKPOINT",
    "UPDATE notes SET body = body || 'x' WHERE id % 3 = 0",
    "BEGIN; SAVEPOINT one; DELETE FROM notes WHERE id % 7 = 0; COMMIT",
    "INSERT INTO notes VALUES (7, NULL) ON CONFLICT DO NOTHING",
]
NOISE = st.binary(min_size=1, max_size=8) | st.sampled_from([b"\xff" * 4, bytes(4), bytes(9000)])


class Sample:
    """Real WAL with every compression. `places` are the offsets of its records and pages."""

    def __init__(self, source):
        run(source, "CREATE TABLE notes (id int PRIMARY KEY, body text)")
        run(source, "INSERT INTO notes SELECT n, n FROM generate_series(1, 40) n", "SELECT pg_switch_wal()")
        for compression in ("off", "pglz", "lz4", "zstd"):
            run(source, f"SET wal_compression = {compression}", *WRITES)
        run(source, "CREATE TABLE other (id int)", "DROP TABLE other")
        end = flushed_lsn(source)
        self.start, self.major = segment_start(end, SEGMENT), source.major
        self.wal = (source.cluster.data / "pg_wal" / segment_name(1, end, SEGMENT)).read_bytes()[
            : end % SEGMENT
        ]
        records = [record for batch in self.batches(self.wal) for record in batch.records]
        self.files = {record[5] for record in records}
        self.places = [record[0] % SEGMENT for record in records] + list(range(0, len(self.wal), 8192))

    def batches(self, wal):
        walker = Walker(self.start, SEGMENT, self.major)
        found = [
            walker.read(self.start + at, wal[at : at + PIECE_BYTES]) for at in range(0, len(wal), PIECE_BYTES)
        ]
        return [batch for batch in found if batch.records]

    def read(self, wal, folder):
        batches, commits = self.batches(wal), CommitReader(self.files, 1, self.major)
        for change in changes_in(batches, self.files, folder, self.major):
            for row in filter(None, (change.old, change.new)):
                with suppress(WrongLayout):
                    split_row(row, SHAPES)
        return sum(len(commits.read(batch).transactions) for batch in batches)


@pytest.fixture(scope="module")
def sample():
    with sources.started() as start:
        return Sample(start(18))


@examples(100)
@given(damage=st.lists(st.tuples(st.integers(0, 9999), st.integers(0, 90), NOISE), min_size=1, max_size=3))
def test_damaged_wal_is_read_or_refused(sample, tmp_path, damage):
    wal = bytearray(sample.wal)
    for place, offset, noise in damage:
        at = sample.places[place % len(sample.places)] + offset
        wal[at : at + len(noise)] = noise
    tracemalloc.start()
    try:
        sample.read(bytes(wal), tmp_path)
    except UnreadableWal:
        event("refused")
    finally:
        _, peak = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert peak < 32 * 2**20


def test_lost_page_and_wrong_length_are_refused(sample, tmp_path):
    assert sample.read(sample.wal, tmp_path) >= 14
    first = sample.places[3]
    for at, noise in ((0, bytes(8192)), (8192, bytes(8192)), (first, bytes(4)), (first, b"\xff" * 4)):
        with pytest.raises(UnreadableWal, match=r"damaged near \w+/\w+: "):
            sample.read(sample.wal[:at] + noise + sample.wal[at + len(noise) :], tmp_path)
