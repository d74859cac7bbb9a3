from __future__ import annotations

import pytest

from pgbr.postgres.client.error_messages import format_connection_error, format_tool_error
from pgbr.postgres.client.mask import mask_secrets
from pgbr.postgres.client.programs.process import BoundedLog
from pgbr.util.private_text import reveal

ONE_FAILURE_IN_TWO_LINES = """pg_dump: reading schemas
pg_dump: error: query failed: ERROR:  permission denied for table t
pg_dump: error: query was: LOCK TABLE public.t IN ACCESS SHARE MODE"""
DETAILS = """pg_dump: dumping contents of table "public.t"
pg_dump: error: Dumping the contents of table "t" failed: PQgetResult() failed.
pg_dump: detail: Error message from server: FATAL:  terminating connection due to administrator command
pg_dump: detail: Command was: COPY public.t (id) TO stdout;"""
LAST_OF_TWO = "pg_dump: error: first\npg_dump: reading on\npg_dump: error: second\n\tmore of it\nthe end"
MIXED_UP = "pg_dump:pg_dump: reading indexes\n error: a worker process died unexpectedly"


@pytest.mark.parametrize(
    ("tool", "returncode", "log", "message"),
    [
        (
            "pg_dump",
            1,
            ONE_FAILURE_IN_TWO_LINES,
            "query failed: ERROR: permission denied for table t query was: LOCK TABLE public.t "
            "IN ACCESS SHARE MODE. Grant the role USAGE and SELECT, or membership in pg_read_all_data.",
        ),
        (
            "pg_dump",
            1,
            DETAILS,
            'Dumping the contents of table "t" failed: PQgetResult() failed. detail: Error message '
            "from server: FATAL: terminating connection due to administrator command detail: "
            "Command was: COPY public.t (id) TO stdout;. The server closed the connection. Check its log.",
        ),
        ("pg_dump", 1, LAST_OF_TWO, "second more of it"),
        ("pg_dump", 1, MIXED_UP, "a worker process died unexpectedly"),
        ("psql", 3, "psql:/s/dump.sql:7: ERROR:  syntax error", "syntax error"),
        ("pg_restore", 1, "pg_restore: fatal: cannot write: No space left on device",
         "cannot write: No space left on device. Free disk space on this host, or use a format that "
         "needs no temporary files."),
        ("pg_dump", -9, "pg_dump: reading", "pg_dump was killed by SIGKILL, for example because the host "
         "ran out of memory."),
        ("pg_dump", 127, "setpriv: failed\n\n", "pg_dump exited with status 127: setpriv: failed"),
        ("pg_dump", 1, "", "pg_dump exited with status 1: no error message"),
    ],
)  # fmt: skip
def test_client_tool_failure_is_summarized_in_one_message_with_a_hint(
    tool: str, returncode: int, log: str, message: str
) -> None:
    assert reveal(format_tool_error(tool, returncode, log)) == message


def test_pg_dump_error_with_thousands_of_table_names_is_shortened() -> None:
    names = ", ".join(f"public.t{n}" for n in range(3000))
    message = format_tool_error("pg_dump", 1, f"pg_dump: error: timeout: LOCK TABLE {names}")
    assert len(message) < 800
    assert message.endswith("increase the lock wait timeout.")


def test_connection_error_is_one_line_with_a_hint_and_without_libpqs_host_prefix() -> None:
    text = (
        'connection failed: connection to server at "127.0.0.1", port 5432 failed: Connection refused\n'
        "\tIs the server running on that host and accepting TCP/IP connections?"
    )
    assert format_connection_error(text) == (
        "Connection refused. Check that PostgreSQL is running on that host and listening on that port."
    )


@pytest.mark.parametrize("text", ["the connection is lost", "the connection is closed"])
def test_lost_connection_error_advises_checking_the_server_log(text: str) -> None:
    """psycopg uses these messages for a connection that an earlier call found to be broken."""
    assert format_connection_error(text) == f"{text}. The server closed the connection. Check its log."


@pytest.mark.parametrize(
    ("text", "secrets", "expected"),
    [
        ("a s3cret b", ["s3cret"], "a •••• b"),
        ("p%40ss p@ss", ["p@ss"], "•••• ••••"),
        ("longer", ["long", "longer"], "••••"),
        ("ab stays", ["ab"], "ab stays"),
        ("nothing", [""], "nothing"),
    ],
)
def test_secrets_are_masked_in_both_plain_and_percent_encoded_form(
    text: str, secrets: list[str], expected: str
) -> None:
    assert mask_secrets(text, secrets) == expected


def test_bounded_log_keeps_its_first_and_last_lines_and_omits_the_middle() -> None:
    log = BoundedLog(["s3cret"])
    for number in range(1000):
        log.add(f"line {number}")
    assert log.add("s3cret" + "x" * 5000) == "••••" + "x" * 1996 + " …"
    lines = log.text().splitlines()
    assert (lines[0], lines[199]) == ("line 0", "line 199")
    assert lines[200] == "… 501 lines omitted …"
    assert lines[201:-1] == [f"line {number}" for number in range(701, 1000)]
    assert len(lines) == 501


def test_an_error_is_found_when_no_space_follows_the_name_of_the_tool():
    # Parallel workers interleave their output.
    assert format_tool_error("pg_dump", 1, "pg_dump:error: first\npg_dump: reading indexes") == "first"
