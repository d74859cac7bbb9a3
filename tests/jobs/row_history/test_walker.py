"""The walker finds the records that pg_waldump does."""

import os
import re

import pytest

from pgbr.postgres.wal import heap, walker
from pgbr.postgres.wal.lsn import format_lsn, parse_lsn, segment_name
from pgbr.postgres.wal.waldump import UnreadableWal
from pgbr.postgres.wal.walks import Walks
from tests.jobs.pitr import sources
from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.indexing import MAJORS, flushed_lsn, tools_of
from tests.jobs.pitr.streamed import SEGMENT, run
from tests.servers import NEWER_MAJORS

pytestmark = pytest.mark.slow

RECORD = re.compile(r"/ *(\d+), tx: +(\d+), lsn: (\S+), (?:.*?#0: rel \d+/(\d+)/(\d+))?")
WRITE = "UPDATE notes SET body = md5(body)"
MESSAGE = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 100000))::text"


def segment_of(source, lsn):
    return source.cluster.data / "pg_wal" / segment_name(1, lsn, SEGMENT)


def crash_inside_a_record(source):
    end = parse_lsn(run(source, MESSAGE)[0][0])
    source.stop("immediate")
    with segment_of(source, end).open("r+b") as segment:
        os.pwrite(segment.fileno(), bytes(2**20), (end % SEGMENT // 8192 - 5) * 8192)
    source.start()


def walk(source, start, end, piece_bytes, unneeded=(), walks=None):
    reader, found = walker.Walker(start, SEGMENT, source.major, unneeded, walks), []
    for lsn in range(start - start % SEGMENT, end, piece_bytes):
        with segment_of(source, lsn).open("rb") as segment:
            piece = os.pread(segment.fileno(), min(piece_bytes, end - lsn), lsn % SEGMENT)
        found += reader.read(lsn, piece).records
    return found


@pytest.mark.parametrize("major", [*MAJORS, *NEWER_MAJORS])
def test_records_match_pg_waldump_across_a_switch_and_a_crash_inside_a_record(
    make_source, major, monkeypatch
):
    source = make_source(major)
    sources.configure(source, wal_keep_size="1GB", wal_compression="on", autovacuum="off")
    run(source, "CREATE TABLE notes AS SELECT generate_series(1, 2000)::text AS body")
    run(source, "CREATE INDEX ON notes (body)")
    start = flushed_lsn(source)
    run(source, WRITE, "SELECT pg_switch_wal()", MESSAGE, WRITE)
    crash_inside_a_record(source)
    run(source, WRITE)
    end = flushed_lsn(source)
    span = [f"--path={source.cluster.data}", f"--start={format_lsn(start)}", f"--end={format_lsn(end)}"]
    output = tools_of(source).run("pg_waldump", *span, account=None).stdout
    expected = RECORD.findall(output)
    assert "OVERWRITE_CONTRECORD" in output

    for piece_bytes in (8192, 2**18, SEGMENT):
        found = walk(source, start, end, piece_bytes)
        for (lsn, _, length, xid, _, file), theirs in zip(found, expected, strict=True):
            assert (length, xid, lsn) == (int(theirs[0]), int(theirs[1]), parse_lsn(theirs[2]))
            assert not theirs[3] or file == walker.file_key(int(theirs[3]), int(theirs[4]))

    fresh = {size: walk(source, start, end, size) for size in (8192, 2**18)}
    for free_bytes in (50_000, SEGMENT):
        walks = Walks(free_bytes=free_bytes)
        shorter = walk(source, start, found[len(found) // 3][0], 8192, walks=walks)
        assert shorter == fresh[8192][: len(found) // 3]
        assert walks.free_bytes < free_bytes
        for piece_bytes in (8192, 2**18, 8192):
            assert walk(source, start, end, piece_bytes, walks=walks) == fresh[piece_bytes]

    fewer = {one[0] for one in walk(source, start, end, 8192, heap.UNNEEDED_KINDS)}
    assert len(fewer) < 0.7 * len(found)
    assert fewer >= {one[0] for one in found if one[4] not in heap.UNNEEDED_KINDS}
    assert fewer >= set(map(parse_lsn, re.findall(r"lsn: (\S+), .* FPW", output)))

    monkeypatch.setattr(walker, "MAX_RECORD_BYTES", 50_000)
    assert [one[0] for one in walk(source, start, end, 8192)] == [one[0] for one in found if one[2] < 50_000]


def test_a_heap_record_of_an_unknown_kind_is_an_error(tmp_path):
    kind = heap.DELETE | heap.NEW_PAGE
    with heap.HeapReader(tmp_path, 17) as reader, pytest.raises(UnreadableWal, match="0x0A90 at 0/10"):
        reader.read(16, kind, 0, bytes(54))
