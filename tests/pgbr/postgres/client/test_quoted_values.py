"""A server's messages lose their values, and keep their objects and SQLSTATE."""

import logging

import psycopg
import pytest

from pgbr.logs import JsonFormatter, KeyValueFormatter
from pgbr.postgres.client.quoted_values import mark_error, mark_tool_log
from pgbr.postgres.dumpfiles.script.errors import statement_head
from pgbr.postgres.restore.error_parser import RestoreErrors
from pgbr.util.private_text import hide, private, reveal, shorten

TABLE = "CREATE TEMPORARY TABLE t (a text UNIQUE, b int NOT NULL DEFAULT 1); INSERT INTO t VALUES ('zzz');"


def error_of(servers, statement):
    with psycopg.connect(servers.get(17).superuser_url()) as conn, pytest.raises(psycopg.Error) as raised:
        conn.execute(TABLE + statement)
    return raised.value


@pytest.mark.parametrize(
    ("statement", "public"),
    [
        ("INSERT INTO t VALUES ('zzz')", 'unique constraint "t_a_key" (SQLSTATE 23505)'),
        ("INSERT INTO t VALUES (E'⦄zzz\\nzzz', NULL)", 'column "b" of relation "t"'),
        ("SELECT a::int FROM t", "for type integer: [hidden] (SQLSTATE 22P02)"),
        ("SELECT a::jsonb FROM t", "22P02"),
        ("SET work_mem = 'zzz'", 'parameter "work_mem"'),
        ("SELECT 1 'zzz'", "syntax error"),
        ("DO $$ BEGIN RAISE 'role \"zzz\" does not exist' USING ERRCODE = '42704'; END $$", "42704"),
        ("SELECT nothing, 'zzz' FROM t; DO $$ zzz $$", 'column "nothing" does not exist'),
    ],
)
def test_error_keeps_its_object_and_loses_its_values(servers, statement, public):
    shown = hide(mark_error(error_of(servers, statement)))
    assert public in shown
    assert "zzz" not in shown


@pytest.mark.parametrize("formatter", [KeyValueFormatter(), JsonFormatter()])
def test_logged_error_and_its_traceback_lose_their_values(servers, formatter):
    error = error_of(servers, "INSERT INTO t VALUES ('zzz')")
    crash = KeyError("a bug")
    crash.__context__ = error.with_traceback(None)
    record = logging.LogRecord("jobs", logging.ERROR, "", 0, "%s", (error,), (KeyError, crash, None))
    logged = formatter.format(record)
    assert logged.count("t_a_key") == 2
    assert "zzz" not in logged


def test_tool_log_keeps_only_the_lines_that_are_known_to_have_no_values():
    lines = [
        ('pg_restore: processing data for table "public.t"', None),
        ('pg_restore: error: could not execute query: ERROR:  role "web" does not exist', None),
        ("Command was: INSERT INTO t VALUES ('zzz", "Command was: [hidden]"),
        ("zzz ERROR:  zzz');", "[hidden]"),
        ("pg_restore: error: COPY failed: FEHLER:  zzz", "pg_restore: error: COPY failed: FEHLER:  [hidden]"),
        ("DETAIL:  zzz", "DETAIL:  [hidden]"),
        ('CONTEXT:  COPY t, line 7, column a: "zzz"', "CONTEXT:  COPY t, line 7, column a: [hidden]"),
        ("pg_restore: warning: errors ignored on restore: 2", None),
        ("… 12 lines omitted …", None),
        ("zzz", "[hidden]"),
    ]
    log = "\n".join(line for line, _ in lines)
    assert hide(mark_tool_log(log)).split("\n") == [public or line for line, public in lines]
    assert reveal(mark_tool_log(log)) == log


@pytest.mark.parametrize(
    "message",
    [
        'operator class "public.gin_trgm_ops" does not exist for access method "gin"',
        "operator does not exist: text public.% text",
        "cannot execute CREATE TABLE in a read-only transaction",
        'could not load library "/usr/lib/postgis-3.so": libgeos.so: cannot open shared object file',
        "permission denied for foreign table order-items",
        "compressed pglz data is corrupt",
        'extension "pg_cron" must be installed in schema "pg_catalog"',
        'user mapping not found for "web"',
        'user mapping not found for user "web", server "remote"',
    ],
)
def test_everyday_error_of_a_tool_stays_whole(message):
    line = f"pg_restore: error: could not execute query: ERROR:  {message}"
    assert mark_tool_log(line) == line


@pytest.mark.parametrize("details", [[], ["DETAIL:  Ask zzz.", "HINT:  Or zzz."]])
@pytest.mark.parametrize("message", ['user mapping not found for "zzz"', "permission denied for zzz"])
@pytest.mark.parametrize("statement", ["RAISE", "ASSERT"])
def test_function_that_raises_the_words_of_postgresql_loses_its_values(message, details, statement):
    lines = [
        f'pg_restore: error: COPY failed for table "t": ERROR:  {message}',
        *details,
        f"CONTEXT:  PL/pgSQL function known(text) line 1 at {statement}",
        'pg_restore: error: could not execute query: ERROR:  role "web" does not exist',
    ]
    errors = RestoreErrors()
    for line in lines:
        errors.feed(line)
    log = mark_tool_log("\n".join(lines))
    assert hide(log).startswith('pg_restore: error: COPY failed for table "t": ERROR:  [hidden]\n')
    for marked in (log, mark_tool_log(log), " ".join(errors.first)):
        assert "zzz" not in hide(marked)
        assert 'role "web" does not exist' in hide(marked)
        assert 'table "t"' in hide(marked)
        assert message in reveal(marked)


def test_warning_in_the_words_of_postgresql_loses_its_values():
    log = "pg_restore: WARNING:  role zzz does not exist\nDETAIL:  zzz"
    assert hide(mark_tool_log(log)) == "pg_restore: WARNING:  [hidden]\nDETAIL:  [hidden]"


@pytest.mark.parametrize("start", ["pg_restore: WARNING:  ", "pg_restore: WARNUNG:  ", "NOTICE:  "])
def test_details_of_a_warning_do_not_join_the_error_before_it(start):
    message = 'column "x" of relation "a" does not exist'
    errors = RestoreErrors()
    errors.feed(f"pg_restore: error: could not execute query: ERROR:  {message}")
    for line in (f"{start}odd address", "DETAIL:  zzz", "HINT:  zzz"):
        errors.feed(line)
    assert (errors.first, errors.facts.detail) == ([message], "")


def test_own_error_that_resembles_a_missing_user_mapping_loses_its_value():
    assert "zzz" not in hide(mark_tool_log("pg_restore: error: ERROR:  user mapping not found for zzz"))


@pytest.mark.parametrize(
    ("statement", "public"),
    [
        (b"INSERT INTO cards VALUES (4111111111111111)", "INSERT INTO cards [hidden]"),
        (b"7\tada@example.com", "[hidden]"),
        (b"ALTER DATABASE shop SET app.token TO zzz", "ALTER DATABASE shop SET app.token TO [hidden]"),
        (b"ALTER TABLE t OWNER TO web", "ALTER TABLE t OWNER TO web"),
    ],
)
def test_statement_is_public_up_to_its_values(statement, public):
    assert hide(statement_head(statement)) == public


def test_shortened_value_stays_hidden_and_does_not_hide_the_advice():
    assert hide(shorten(f"Key {private('z' * 100)}", 20) + " Try again.") == "Key [hidden] Try again."
