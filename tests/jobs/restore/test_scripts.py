r"""Uploaded SQL scripts. Unsafe psql meta-commands fail the job without running, and dumps whose data only
resembles such commands restore normally."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from pgbr.postgres.restore.options import PRESETS
from tests import sample, servers
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Failing, Restores, completed, databases, number
from tests.jobs.restore.packing import dumped

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

HEAD = r"""--
-- PostgreSQL database dump
--

\restrict abcDEF123

SET standard_conforming_strings = on;
CREATE TABLE t (a text);
INSERT INTO t VALUES ('one');
"""
LINE = HEAD.count("\n") + 1
# Each case has SQL that might confuse the parser, and the command on the line after it.
HIDDEN = {
    "a shell": ("", r"\! touch {sentinel}"),
    "output to a program, after quotes": (
        r"""SELECT 'it''s \! no', E'\'\\', U&'\\' AS "\! ' no";""" + "\n",
        r"\o |touch {sentinel}",
    ),
    "a program for copy, after dollar quotes": (
        "SELECT $a$ \\! no $b$ ' $a$;\n",
        r"\copy t to program 'touch {sentinel}'",
    ),
    "a query to a program, after comments": (
        "/* /* \\! ' */ \\! no */ -- \\! no '\n",
        r"SELECT 1 \g |touch {sentinel}",
    ),
    "a file of the worker's, after data": ("COPY t FROM stdin;\n\\\\! no\n'\n\\.\n", r"\i {secret}"),
    "backquotes, after the file's own unrestrict": (
        "\\unrestrict abcDEF123\n",
        r"\set x `touch {sentinel}`",
    ),
    "a large object from a file": ("BEGIN;\n", r"\lo_import {secret}"),
    "another server": ("SELECT 1;\n", r"\connect host=127.0.0.1 port=1 dbname=x"),
    "a file of the server's": ("", "COPY t TO '{sentinel}';"),
}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A directory that the commands would write to. The server's OS user can write to it too."""
    made = tmp_path / "worker"
    made.mkdir()
    made.chmod(0o777)
    (made / "secret").write_text("the worker's own")
    return made


def attack(folder: Path, before: str, command: str, end: str = "\n") -> bytes:
    filled = command.format(sentinel=folder / "sentinel", secret=folder / "secret")
    script = f"{HEAD}{before}{filled}\nINSERT INTO t VALUES ('two');\n\\unrestrict abcDEF123\n"
    return script.replace("\n", end).encode()


def test_shell_or_file_command_in_a_sql_script_fails_the_restore_without_running(
    failing: Failing, folder: Path
) -> None:
    name = failing.target("existing")
    for before, command in HIDDEN.values():
        upload = failing.restores.upload(attack(folder, before, command), "shop.sql")
        line = LINE + before.count("\n")
        failing.take(
            upload, "existing", {}, f"Line {line}: ", "is unchanged", name=name, user=servers.SUPERUSER
        )
        assert {path.name: path.read_text() for path in folder.iterdir()} == {"secret": "the worker's own"}


def test_psql_shell_command_is_refused_in_scripts_with_cr_or_crlf_line_endings(
    failing: Failing, folder: Path
) -> None:
    """The job fails even with continue on error."""
    for end in ("\r", "\r\n"):
        upload = failing.restores.upload(attack(folder, "", r"\! touch {sentinel}", end), "shop.sql")
        failing.take(upload, "new", {"accept_errors": True}, f"Line {LINE}: ", user=servers.SUPERUSER)
        assert [path.name for path in folder.iterdir()] == ["secret"]


LOOKS = r"""CREATE TABLE looks (id int PRIMARY KEY, t text, "\! col" text DEFAULT '\! touch x');
INSERT INTO looks VALUES (1, '\! touch x'), (2, E'\\.'), (3, E'\\.\n\\! touch x\n'), (4, E'a\rb\r\n\\q'),
    (5, '\copy'), (6, E'''\n\\i /etc/passwd\n'), (7, ''), (8, '$a$ \g |x'), (9, '--'), (10, '/* \!');
COMMENT ON TABLE looks IS E'first\n\\! touch x\nlast';
CREATE FUNCTION f() RETURNS text LANGUAGE sql AS $body$ SELECT '\! touch x
\o |x
' $body$;
CREATE FUNCTION g(n int) RETURNS int LANGUAGE sql BEGIN ATOMIC
    SELECT CASE n WHEN 1 THEN 2 END; SELECT 3; END"""


@pytest.fixture(scope="module")
def source(make_source: Callable[..., Source]) -> Source:
    return make_source(17, LOOKS, '-"Looks" like \\! \'x=')


@pytest.mark.parametrize(
    ("options", "mode"),
    [(["--create"], "empty"), (["--create", "--clean", "--if-exists", "--inserts"], "replace")],
    ids=str,
)
def test_dump_whose_data_resembles_psql_meta_commands_restores_exactly(
    restores: Restores, source: Source, tmp_path: Path, options: list[str], mode: str
) -> None:
    r"""With \restrict, with the \connect of --create, with rows and texts that look like commands."""
    content = dumped(17, source, tmp_path, "--format=plain", *options)
    assert b"\\restrict" in content
    assert b"\\connect" in content
    name = restores.target(source.server, "" if mode == "empty" else "CREATE TABLE old ()")
    upload = restores.upload(content, "shop.sql")
    completed(restores.take(restores.at(source.server, name), upload, mode, name))
    assert sample.rows(source.server, name) == sample.rows(source.server, source.name)
    assert sample.definitions(source.server, name) == sample.definitions(source.server, source.name)
    assert source.name in databases(source.server)


def test_script_with_unknown_owners_and_grantees_restores_with_the_managed_preset(restores: Restores) -> None:
    """Owners, grants and comments on extensions are left out of SQL too."""
    foreign = b"""CREATE EXTENSION citext; COMMENT ON EXTENSION citext IS 'theirs';
        CREATE TABLE t (a text); ALTER TABLE public.t OWNER TO "some one"; GRANT SELECT ON t TO nobody;
        COPY t FROM stdin;\nALTER TABLE t OWNER TO nobody;\n\\.\n"""
    server, name = servers.get(17), restores.name()
    upload, at = restores.upload(foreign, "theirs.sql"), restores.at(server, name)
    row = restores.take(at, upload, "new", name)
    assert (row.status, "without owners" in (row.error or "")) == ("failed", True), row.error
    completed(restores.take(at, upload, "new", name, PRESETS["managed"]))
    assert number(server, name, "SELECT a FROM t") == "ALTER TABLE t OWNER TO nobody;"
    assert number(server, name, "SELECT tableowner FROM pg_tables WHERE tablename = 't'") == servers.RESTORER


def test_restore_without_exit_on_error_runs_to_the_end_and_fails_listing_the_errors(failing: Failing) -> None:
    upload = failing.restores.upload(
        b"CREATE TABLE a (n int); CREATE TABLE a (); SELECT x; CREATE TABLE b ();"
    )
    row = failing.take(upload, "new", {"exit_on_error": False}, "2 statements failed", '"a" already exists')
    assert 'column "x" does not exist' in " ".join(row.warnings)


@pytest.mark.parametrize(
    ("head", "expected", "warning"),
    [
        ("SET client_encoding = 'SQL_ASCII';", "SQL_ASCII c", ""),
        ("CREATE DATABASE shop ENCODING = 'WIN1252' LOCALE = 'C';", "WIN1252 c", ""),
        ("CREATE DATABASE shop ENCODING 'UTF8' LOCALE_PROVIDER builtin LOCALE 'C';", "UTF8 b", ""),
        (
            "CREATE DATABASE shop ENCODING 'WIN1252' LOCALE 'German_Germany.1252';",
            "WIN1252 c",
            "German_Germany",
        ),
    ],
)
def test_a_new_database_has_the_scripts_encoding_and_locale(
    restores: Restores, head: str, expected: str, warning: str
) -> None:
    script = (
        f"\\set ON_ERROR_STOP on\n\\c postgres\n{head}\nALTER DATABASE shop SET datestyle = 'ISO, DMY';\n"
        "\\c shop;\n\\echo Loading\nCREATE TABLE t AS SELECT '03/04/2024'::date AS day;\n\\dt\n"
    )
    server, name = servers.get(17), restores.name()
    upload = restores.upload(script.encode(), "shop.sql")
    row = completed(restores.take(restores.at(server, name), upload, "new", name))
    facts = "SELECT concat_ws(' ', getdatabaseencoding(), datlocprovider, to_char(day, 'Mon'))::bytea"
    found = number(server, name, f"{facts} FROM t, pg_database WHERE datname = current_database()")
    assert found == f"{expected} Apr".encode()
    assert [warning in text for text in row.warnings] == ([True] if warning else [])
