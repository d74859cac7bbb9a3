from __future__ import annotations

from pathlib import Path

import pytest

from pgbr.postgres.client.errors import ToolFailed
from pgbr.postgres.dumpfiles.archive.contents import inspect_dump
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.error_parser import MAX_ERRORS_SHOWN, RestoreErrors
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.private_text import reveal
from tests.pgbr.postgres.conftest import MakePlace, Place
from tests.pgbr.postgres.restore.logs import parse_restore_errors

SCRIPT = """
CREATE TABLE kinds (id int PRIMARY KEY);
INSERT INTO kinds VALUES (1);
CREATE TABLE "Two words" (id int PRIMARY KEY);
INSERT INTO "Two words" VALUES (1);
"""
REAL = """\
pg_restore: connecting to database for restore
pg_restore: while PROCESSING TOC:
pg_restore: from TOC entry 224; 1259 16548 TABLE Two words app
pg_restore: error: could not execute query: ERROR:  relation "Two words" already exists
Command was: CREATE TABLE public."Two words" (
    id integer
);


pg_restore: error: could not read from input file: end of file
"""


IGNORED = "pg_restore: warning: errors ignored on restore: 2\n"


@pytest.fixture(scope="module", params=[14, 18])
def full(request: pytest.FixtureRequest, make_place: MakePlace) -> tuple[Place, Path, Toc]:
    """Return a database and its own dump, so that restoring the dump causes conflicts."""
    place = make_place(request.param, SCRIPT)
    archive, _ = place.dump({})
    (place.folder / "kinds.dump").write_bytes(archive)
    toc = inspect_dump(lambda start: iter([archive[start:]]), len(archive)).toc
    assert toc is not None
    return place, place.folder / "kinds.dump", toc


def fail(place: Place, path: Path, flags: dict[str, object], jobs: int = 1) -> str:
    argv = RestoreFlags.from_dict(flags).argv(
        place.toolset, source=path, format="custom", dbname=place.name, jobs=jobs
    )
    with pytest.raises(ToolFailed) as caught:
        place.run(argv)
    return caught.value.log


def test_pg_restore_errors_with_continue_on_error_are_counted_and_name_their_objects(
    full: tuple[Place, Path, Toc],
) -> None:
    place, path, toc = full
    errors = parse_restore_errors(fail(place, path, {"accept_errors": True}), toc)
    assert errors.complete
    assert errors.count == 6
    assert errors.first[:2] == [
        'TABLE public.Two words: relation "Two words" already exists',
        'TABLE public.kinds: relation "kinds" already exists',
    ]
    assert errors.first[2] == (
        'TABLE DATA public.Two words: COPY failed for table "Two words": duplicate key value violates unique '
        'constraint "Two words_pkey" (SQLSTATE 23505) (⦃Key (id)=(1) already exists⦄)'
    )
    assert errors.summary().startswith("6 errors. First error: TABLE public.Two words: ")


def test_each_error_of_a_parallel_pg_restore_is_counted_once(full: tuple[Place, Path, Toc]) -> None:
    place, path, toc = full
    log = fail(place, path, {"accept_errors": True, "data_only": True}, jobs=2)
    errors = parse_restore_errors(log, toc)
    assert (errors.complete, errors.count, len(errors.first)) == (True, 2, 2)


@pytest.mark.parametrize(
    "mixed",
    [
        "pg_restore: error: pg_restore: error: COPY failed: one\nCOPY failed: two\n",
        "pg_restore:pg_restore:  error: error: COPY failed: one\nCOPY failed: two\n",
        "pg_restore: error: pg_restore: from TOC entry 3; 0 16 TABLE DATA t app\n"
        "COPY failed: one\npg_restore: error: COPY failed: two\n",
    ],
)
def test_interleaved_errors_from_two_pg_restore_workers_count_as_two(mixed: str) -> None:
    errors = parse_restore_errors(mixed + "DETAIL:  Key (id)=(1) already exists.\n" + IGNORED)
    assert (errors.complete, errors.count) == (True, 2)
    assert [reveal(each).rpartition("COPY")[2] for each in errors.first] == [
        " failed: one", " failed: two (Key (id)=(1) already exists)",
    ]  # fmt: skip


def test_log_of_a_pg_restore_that_stopped_at_an_error_is_marked_incomplete(
    full: tuple[Place, Path, Toc],
) -> None:
    place, path, toc = full
    errors = parse_restore_errors(fail(place, path, {}), toc)
    assert (errors.complete, errors.count) == (False, 1)
    assert (
        errors.summary()
        == '1 error. First error: TABLE public.Two words: relation "Two words" already exists'
    )


def test_restore_errors_use_object_names_from_the_log_when_there_is_no_toc() -> None:
    errors = parse_restore_errors(REAL)
    assert errors.first == [
        'TABLE Two words: relation "Two words" already exists',
        "could not read from input file: end of file",
    ]
    assert errors.count == 2


def test_pg_restore_log_is_complete_only_if_errors_ignored_is_its_last_line() -> None:
    """A statement in the archive may imitate that line."""
    ignored = "pg_restore: warning: errors ignored on restore: 1"
    assert parse_restore_errors([*REAL.splitlines(), ignored, ""]).complete
    assert not parse_restore_errors([ignored, *REAL.splitlines()]).complete
    assert not parse_restore_errors([ignored, "pg_restore: finished item 3 TABLE DATA a"]).complete


def test_errors_are_parsed_from_interleaved_lines_of_parallel_pg_restore_workers() -> None:
    errors = parse_restore_errors(
        [
            "pg_restore:pg_restore:  from TOC entry 5; 0 16 TABLE DATA kinds app",
            "pg_restore:pg_restore: error: COPY failed for table \"kinds\": ERROR:  value too long",
            " error: could not execute query: ERROR:  no such thing",
        ]
    )  # fmt: skip
    assert errors.first == [
        'TABLE DATA kinds: COPY failed for table "kinds": ⦃value too long⦄',
        "TABLE DATA kinds: ⦃no such thing⦄",
    ]


def test_progress_of_another_worker_is_not_taken_for_the_text_of_an_error() -> None:
    errors = parse_restore_errors(
        [
            "pg_restore: pg_restore: error: executing SELECT set_config('search_path', '', false);",
            'pg_restore: creating INDEX "public.other"',
            "could not execute query: ERROR:  functions in index expression must be marked IMMUTABLE",
        ]
    )
    assert errors.summary() == "1 error. First error: functions in index expression must be marked IMMUTABLE"


def test_stored_restore_errors_are_limited_in_number_and_length() -> None:
    errors = RestoreErrors()
    for number in range(100):
        errors.feed(f"pg_restore: error: could not execute query: ERROR:  {number} {'x' * 5000}")
        errors.feed("DETAIL:  " + "y" * 5000)
    assert (errors.count, len(errors.first)) == (100, MAX_ERRORS_SHOWN)
    assert max(map(len, errors.first)) < 600
