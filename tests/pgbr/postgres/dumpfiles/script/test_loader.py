from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

from pgbr.postgres.dumpfiles.script.errors import Interrupted, ScriptError, ScriptFailed
from pgbr.postgres.dumpfiles.script.session import RawSession
from tests import servers
from tests.pgbr.postgres.dumpfiles.script.conftest import Target
from tests.workers import CHECKOUT

ACCEPTING: dict[str, Any] = {"single_transaction": False, "accept_errors": True}
TABLE = "CREATE TABLE t (n int PRIMARY KEY);\n"
# Runs a statement and prints the growth of peak RSS in kB. `ru_maxrss` would include the parent's peak.
MEASURE_PEAK_GROWTH = """
import pathlib, sys, psycopg
from pgbr.postgres.dumpfiles.script.loader import ScriptLoader

def peak():
    return int(pathlib.Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])

with psycopg.connect(sys.stdin.read(), autocommit=True) as session:
    loader = ScriptLoader(
        session, target_name=session.info.dbname, single_transaction=True, accept_errors=False,
        on_progress=lambda *_: None, stop=lambda: False,
    )
    before = peak()
    assert loader.run([sys.argv[1].encode()], lambda: None).statements == 1
    print(peak() - before)
"""


def test_script_loader_runs_all_statements_and_reports_counts_notices_and_progress(target: Target) -> None:
    script = f"{TABLE}INSERT INTO t VALUES (1);\nCOPY t FROM stdin;\n2\n3\n\\.\nDROP TABLE IF EXISTS x;\n"
    told: list[tuple[int, str]] = []
    done = target.load(script, on_progress=lambda *words: told.append(words))
    assert target.ask("SELECT array_agg(n ORDER BY n) FROM t") == [1, 2, 3]
    assert (done.statements, done.errors, done.first) == (4, 0, [])
    assert done.notices == ['line 7: NOTICE: table "x" does not exist, skipping']
    assert told


def test_first_script_error_gives_line_statement_and_reason_and_rolls_back(target: Target) -> None:
    script = f"{TABLE}\n-- comment\nALTER TABLE public.nowhere\n  ADD x text DEFAULT 'secret';\nSELECT 1;"
    with pytest.raises(ScriptFailed) as caught:
        target.load(script)
    assert caught.value.line == 4
    assert str(caught.value) == (
        "line 4: ALTER TABLE public.nowhere ADD x text DEFAULT '…': "
        'ERROR: relation "public.nowhere" does not exist'
    )
    assert target.ask("SELECT to_regclass('t')") is None


def test_error_in_a_multiline_statement_reports_the_line_of_the_error(target: Target) -> None:
    with pytest.raises(ScriptFailed, match=r'line 4: SELECT ⦃1, 2, FROM nothing⦄: ERROR: syntax .*"FROM"'):
        target.load("\nSELECT 1,\n 2,\nFROM nothing;\n")


def test_script_error_points_out_a_no_break_space_in_the_statement(target: Target) -> None:
    with pytest.raises(ScriptFailed, match="no-break space"):
        target.load("CREATE\xa0TABLE t (a int);")


def test_invalid_copy_row_is_reported_with_its_line_in_the_script(target: Target) -> None:
    with pytest.raises(ScriptFailed, match=r'line 5: COPY t FROM stdin: ERROR: invalid input .* ⦃"x"'):
        target.load(f"{TABLE}COPY t FROM stdin;\n1\n2\nx\n4\n\\.\n")
    with pytest.raises(ScriptFailed, match=r"line 4: COPY t FROM stdin: ERROR: duplicate .* DETAIL: ⦃Key"):
        target.load(f"{TABLE}COPY t FROM stdin;\n1\n1\n\\.\n")


def test_continue_on_error_counts_script_errors_and_loads_the_rest(target: Target) -> None:
    script = (
        f"{TABLE}ALTER TABLE nowhere ADD x int;\nCOPY nowhere FROM stdin;\nDROP TABLE t;\n\\.\n"
        "COPY t FROM stdin;\n1\nx\n\\.\nCOPY t FROM stdin;\n5\n\\.\n"
    )
    done = target.load(script, **ACCEPTING)
    assert (done.statements, done.errors) == (5, 3)
    assert [said.split(":")[0] for said in done.first] == ["line 2", "line 3", "line 8"]
    assert target.ask("SELECT array_agg(n) FROM t") == [5]


def test_script_loader_counts_all_errors_but_keeps_only_the_first_20(target: Target) -> None:
    done = target.load("SELECT nothing;\n" * 50, **ACCEPTING)
    assert done.errors == 50
    assert len(done.first) == 20
    assert done.first[-1].startswith("line 20: SELECT ⦃nothing⦄: ERROR: column")


@pytest.mark.parametrize("single", [True, False])
def test_error_in_batched_inserts_is_reported_and_handled_as_if_they_ran_singly(
    target: Target, single: bool
) -> None:
    rows = [f"INSERT INTO t VALUES ({n});\n" for n in range(1000)]
    rows[800] = "INSERT INTO t VALUES ('x;y');\n"
    with pytest.raises(ScriptFailed, match=r"^line 802: INSERT INTO t ⦃VALUES \('…'\)⦄: ERROR: invalid in"):
        target.load(TABLE + "".join(rows), single_transaction=single)
    if single:
        assert target.ask("SELECT to_regclass('t')") is None
    else:
        assert target.ask("SELECT count(*) FROM t") == 800
        target.run("DROP TABLE t")
        done = target.load(TABLE + "".join(rows), **ACCEPTING)
        assert (done.statements, done.errors) == (1001, 1)
        assert target.ask("SELECT count(*) FROM t") == 999


def test_lost_connection_fails_the_script_even_with_continue_on_error(target: Target) -> None:
    script = f"SELECT nothing;\n{TABLE}SELECT pg_terminate_backend(pg_backend_pid());\nSELECT nothing;\n"
    with pytest.raises(
        ScriptFailed, match=r"^line 3: SELECT pg_terminate.*: the connection was lost: .*command"
    ):
        target.load(script, **ACCEPTING)


def test_connection_lost_during_copy_data_fails_the_script(target: Target) -> None:
    session = target.connect()
    pid = session.info.backend_pid

    def chunks() -> Iterator[bytes]:
        yield TABLE.encode() + b"COPY t FROM stdin;\n"
        yield b"1\n"
        target.ask(f"SELECT pg_terminate_backend({pid})")
        for n in range(2, 500_000, 1000):
            yield b"".join(b"%d\n" % m for m in range(n, n + 1000))
        yield b"\\.\n"

    with pytest.raises(ScriptFailed, match=r"line \d+: COPY t FROM stdin: the connection was lost"):
        target.load(chunks(), connection=session, **ACCEPTING)


def test_cancelling_a_script_interrupts_a_long_statement_and_rolls_back(target: Target) -> None:
    told: list[str] = []
    begun = time.monotonic()
    with target.connect() as session:
        with pytest.raises(Interrupted):
            target.load(
                f"{TABLE}SELECT pg_sleep(60);\n",
                connection=session,
                on_progress=lambda _line, words: told.append(words),
                stop=lambda: "SELECT pg_sleep(⦃60)⦄" in told,
            )
        assert session.execute("SELECT to_regclass('t')").fetchone() == (None,)
    assert time.monotonic() - begun < 20


def test_cancel_or_read_error_during_copy_rolls_back_and_leaves_the_session_usable(target: Target) -> None:
    def endless() -> Iterator[bytes]:
        yield TABLE.encode() + b"COPY t FROM stdin;\n"
        yield from (b"%d\n" % n for n in range(1 << 40))

    def broken() -> Iterator[bytes]:
        yield TABLE.encode() + b"COPY t FROM stdin;\n1\n"
        raise OSError("the store is gone")

    begun = time.monotonic()
    for chunks, error, seconds in ((endless(), Interrupted, 0.5), (broken(), OSError, 60.0)):
        with target.connect() as session:
            with pytest.raises(error):
                target.load(chunks, connection=session, stop=lambda s=seconds: time.monotonic() > begun + s)
            assert session.execute("SELECT to_regclass('t')").fetchone() == (None,)


def test_failing_before_commit_hook_rolls_back_the_loaded_script(target: Target) -> None:
    left = [TABLE.encode(), b"INSERT INTO t VALUES (1);", b"\n-- the end"]
    seen: list[int] = []

    def chunks() -> Iterator[bytes]:
        while left:
            yield left.pop(0)

    def check() -> None:
        seen.append(len(left))
        raise ValueError("the hash is wrong")

    with pytest.raises(ValueError, match="hash"):
        target.load(chunks(), before_commit=check)
    assert seen == [0]
    assert target.ask("SELECT to_regclass('t')") is None
    with pytest.raises(ValueError, match="hash"):
        target.load(TABLE, before_commit=check, single_transaction=False)


def test_deferred_constraint_violation_at_commit_fails_the_script(target: Target) -> None:
    deferred = "ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES t (n) DEFERRABLE INITIALLY DEFERRED"
    script = f"CREATE TABLE t (n int UNIQUE, m int);\n{deferred.replace('(n) REF', '(m) REF')};\n"
    with pytest.raises(ScriptFailed, match=r"^COMMIT: ERROR: insert or update .* violates foreign key"):
        target.load(f"{script}INSERT INTO t VALUES (1, 2);\n")


def test_script_that_ends_inside_an_open_transaction_fails(target: Target) -> None:
    with pytest.raises(ScriptError, match="ends inside an open transaction"):
        target.load(f"BEGIN;\n{TABLE}", single_transaction=False)
    assert target.load(f"BEGIN;\n{TABLE}COMMIT;\n", single_transaction=False).statements == 3


def test_script_loaded_with_the_role_option_creates_objects_owned_by_that_role(target: Target) -> None:
    target.load(TABLE, role=servers.APP)
    assert target.ask("SELECT tableowner::text FROM pg_tables WHERE tablename = 't'") == servers.APP
    with pytest.raises(ScriptFailed, match=r'^SET ROLE "nobody here": ERROR: role .* does not exist'):
        target.load(TABLE, role="nobody here")


def test_script_session_rejects_multi_statement_queries_and_copy_to_stdout(target: Target) -> None:
    """If the scanner misses a semicolon, the server must not run the statement that follows it."""
    with target.connect() as session:
        wire = RawSession(session, lambda: None)
        with pytest.raises(psycopg.errors.SyntaxError, match="cannot insert multiple commands"):
            wire.query(b"CREATE TABLE t (n int); COMMIT")
        wire.query(b"SELECT ';'")
        with pytest.raises(psycopg.OperationalError, match="started to send COPY data"):
            wire.query(b"COPY (SELECT 1) TO STDOUT")


def test_script_errors_do_not_show_password_literals(target: Target) -> None:
    for password in ("'s3cret'", "$$s3cret$$", "E's3\\'cret'"):
        with pytest.raises(ScriptFailed) as caught:
            target.load(f"ALTER ROLE nobody PASSWORD {password};")
        assert "cret" not in str(caught.value)


def test_select_results_in_a_script_are_not_held_in_memory(target: Target) -> None:
    """The peak RSS of a new process is measured, because tracemalloc does not see libpq's buffers."""
    query = "SELECT repeat('x', 10000) FROM generate_series(1, 30000);"
    child = subprocess.run(
        [sys.executable, "-c", MEASURE_PEAK_GROWTH, query],
        input=target.server.url(target.name, servers.APP), cwd=CHECKOUT,
        stdout=subprocess.PIPE, text=True, check=True, timeout=120,
    )  # fmt: skip
    assert int(child.stdout) < 50_000  # The result has 300 MB.


def test_sjis_script_with_backslash_bytes_inside_characters_loads_correctly(target: Target) -> None:
    head = b"SET client_encoding = 'SJIS';\nCREATE TABLE t (s text);\nCOPY t FROM stdin;\n"
    rows = "ソ\\\\\n".encode("cp932") + b"\\.\n" + "INSERT INTO t VALUES (E'表'), (E'a\\nb');".encode("cp932")
    target.load([head, rows])
    assert target.ask('SELECT array_agg(s ORDER BY s COLLATE "C") FROM t') == ["a\nb", "ソ\\", "表"]


@pytest.mark.parametrize(
    ("setting", "literal", "expected"),
    [
        ("standard_conforming_strings = off", rb"'it\'s owner to me'", "it's owner to me"),
        ("client_encoding = SJIS", "E'ソ' || ' owner to me'".encode("shift_jis"), "ソ owner to me"),
    ],
)
def test_no_owner_does_not_skip_a_statement_with_owner_to_inside_a_literal(
    target: Target, setting: str, literal: bytes, expected: str
) -> None:
    script = b"SET %s;\nCREATE TABLE t (note text);\nALTER TABLE t ALTER note SET DEFAULT %s;\n"
    target.load(script % (setting.encode(), literal), skip=frozenset({"no_owner"}))
    assert target.ask("INSERT INTO t DEFAULT VALUES RETURNING note") == expected


def test_copy_to_stdout_is_refused_even_with_from_stdin_inside_a_literal(target: Target) -> None:
    script = "SET standard_conforming_strings = off;\nCOPY (SELECT 'a\\') FROM STDIN ') TO STDOUT;\n\\.\n"
    with pytest.raises(ScriptError, match="Line 2: COPY … TO STDOUT"):
        target.load(script)
