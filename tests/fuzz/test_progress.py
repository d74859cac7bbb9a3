"""For any tool output, progress never decreases, reaches 100%, raises an error or uses unbounded memory."""

from __future__ import annotations

import io
import pickle  # nosec B403  # only written, to see how large something is

from hypothesis import example, given
from hypothesis import strategies as st

from pgbr.postgres.client.programs.process import HEAD_LINES, MAX_LINE_CHARS, TAIL_LINES, BoundedLog
from pgbr.postgres.dump.progress import LARGE_OBJECTS, MAX_SHARE, DumpProgress, seconds_left
from pgbr.postgres.dumpfiles.archive.toc import parse_toc
from pgbr.postgres.restore.error_parser import MAX_ERROR_CHARS, MAX_ERRORS_SHOWN, RestoreErrors
from pgbr.postgres.restore.progress import RestoreProgress
from pgbr.util.private_text import reveal
from tests.fuzz.profile import examples
from tests.pgbr.postgres.dumpfiles.archive import forge

TABLES = ["public.a", "public.b", "s.a", 'odd."t', "x"]
prefixes = st.lists(
    st.sampled_from(["pg_dump:", "pg_restore:", " ", "error: ", "warning: "]), max_size=3
).map("".join)
numbers = st.integers(0, 12).map(str) | st.just("9" * 5000)
labels = st.sampled_from([*TABLES, LARGE_OBJECTS, "public.unknown", ""]) | st.text(max_size=8)
sentences = st.one_of(
    st.builds('dumping contents of table "{}"'.format, labels),
    st.builds("finished item {} TABLE DATA {}".format, numbers, labels),
    st.builds("{} item {} TABLE DATA {}".format,
              st.sampled_from(["launching", "processing", "processing missed", "finished", "skipping"]),
              numbers, labels),
    st.builds('processing data for table "{}"'.format, labels),
    st.builds('creating {} "{}"'.format, st.sampled_from(["TABLE", "INDEX", "FK CONSTRAINT"]), labels),
    st.builds("from TOC entry {}; {} 1 TABLE a app".format, numbers, numbers),
    st.builds("errors ignored on restore: {}".format, numbers),
    st.sampled_from(["saving large objects", "finished item 3 BLOBS BLOBS", "processing BLOBS",
    "entering main parallel loop",
                     "reading schemas", "executing SEQUENCE SET s", "dropping TABLE x", "ERROR:  no",
                     "DETAIL:  x"]),
)  # fmt: skip
cut = st.text(max_size=3)
lines = st.one_of(
    st.builds(
        lambda prefix, text, end: prefix + text + end,
        prefixes,
        sentences,
        st.sampled_from(["", "\n", "\r\n"]),
    ),
    st.builds(lambda prefix, text, at: (prefix + text)[:at], prefixes, sentences, st.integers(0, 40)),
    st.text(st.characters(), max_size=30),
    st.binary(max_size=30).map(lambda raw: raw.decode("utf-8", "replace")),
    st.just("x" * 10_000),
)
weights = st.dictionaries(st.sampled_from([*TABLES, LARGE_OBJECTS]), st.integers(-(2**70), 2**70), max_size=5)
sizes = st.integers(0, 2**64)
steps = st.lists(lines | sizes, max_size=60)
KINDS = ["TABLE", "TABLE DATA", "INDEX", "BLOBS", "SEQUENCE SET", "FK CONSTRAINT", "ACL"]


@examples(120)
@given(weights, st.sampled_from(["none", "zstd:3", "gzip:6", "", "odd"]), st.integers(1, 4), steps)
def test_dump_progress_never_decreases_or_exceeds_its_cap_for_any_tool_output(
    tables: dict[str, int], codec: str, jobs: int, said: list[str | int]
) -> None:
    progress = DumpProgress(tables, codec, jobs)
    shown = 0.0
    for step in said:
        if isinstance(step, int):
            progress.advance(step)
        else:
            progress.feed(step)
        share = progress.share()
        assert shown <= share <= MAX_SHARE
        assert progress.tables_done <= progress.tables_total
        assert seconds_left(share, 10.0) is None or seconds_left(share, 10.0) > 0  # type: ignore[operator]
        shown = share


@examples(120)
@given(
    st.lists(st.sampled_from(KINDS), max_size=12),
    st.none() | sizes,
    st.dictionaries(st.integers(1, 12), sizes),
    steps,
)
@example([], None, {}, ["pg_restore: error: could not execute query: ERROR:  " + "x" * 10_000])
def test_restore_progress_never_decreases_or_exceeds_its_cap_for_any_tool_output(
    kinds: list[str], total: int | None, stored: dict[int, int], said: list[str | int]
) -> None:
    sections = {"TABLE DATA": 3, "BLOBS": 3, "INDEX": 4, "FK CONSTRAINT": 4, "ACL": 1}
    written = [
        forge.entry(n, kind, TABLES[n % 5], section=sections.get(kind, 2), has_data=kind == "TABLE DATA")
        for n, kind in enumerate(kinds, 1)
    ]
    toc = parse_toc(io.BytesIO(forge.toc(written)).read)
    progress = RestoreProgress(toc if kinds else None, total, stored)
    errors = RestoreErrors(toc)
    shown = 0.0
    for step in said:
        if isinstance(step, int):
            progress.advance(step)
        else:
            progress.feed(step)
            errors.feed(step)
        share = progress.share()
        assert shown <= share <= MAX_SHARE
        shown = share
    assert len(errors.first) <= MAX_ERRORS_SHOWN
    assert all(len(reveal(text)) <= MAX_ERROR_CHARS + 1 for text in errors.first)
    assert len(errors.summary()) < 2 * MAX_ERROR_CHARS


@examples(15)
@given(st.lists(lines, min_size=1, max_size=20), st.integers(1, 4))
@example(['dumping contents of table "{}"'], 4)
@example(["finished item 1 TABLE DATA {}"], 1)
def test_progress_and_error_parsers_use_bounded_memory_for_endless_tool_output(
    said: list[str], jobs: int
) -> None:
    """A server can make a tool say as much as it likes, under ever new names."""
    progress, errors = DumpProgress({"public.a": 1}, "none", jobs), RestoreErrors()
    sizes_of = []
    for count in range(300):
        for line in said:
            written = line.replace("{}", f"new.{count}")
            for feed in (progress.feed, errors.feed):
                feed(written[:MAX_LINE_CHARS])
            progress.feed(f'dumping contents of table "new.{count}"')
        if count in (149, 299):
            sizes_of.append(len(pickle.dumps((progress, errors))))
    assert sizes_of[1] < sizes_of[0] + 1000


def test_tool_log_keeps_a_bounded_number_of_lines() -> None:
    log = BoundedLog()
    for count in range(3 * (HEAD_LINES + TAIL_LINES)):
        log.add(f"line {count}")
    assert len(log.text().splitlines()) == HEAD_LINES + TAIL_LINES + 1  # One line counts the omitted ones.
