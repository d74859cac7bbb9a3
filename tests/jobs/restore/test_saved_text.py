"""The output of a real pg_dump restores after a shell, a terminal or an editor has changed it."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import UnknownContent
from tests import servers
from tests.jobs.backup.restore_tools import toolset
from tests.jobs.restore.conftest import Failing, Restores, completed, number
from tests.pgbr.postgres.dumpfiles.normalize.texts import (
    BOM,
    FILLER,
    TABLE,
    copy,
    crlf,
    dump,
    inserts,
    inspect,
)

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

NOTES = r"""CREATE TABLE notes AS SELECT n, E'Zoë\r\none\ntwo' AS body FROM generate_series(1, 900) AS n"""
CHECKSUM = "SELECT md5(string_agg(n || body, '' ORDER BY n)) FROM notes"
WARNING = b"pg_dump: warning: there are circular foreign-key constraints on this table:\n"

SAVED: dict[str, tuple[list[str], Callable[[bytes], bytes], str]] = {
    "PowerShell": (["--inserts"], lambda data: crlf(data).decode().encode("utf-16"), "CRLF"),
    "an editor": (["--encoding=LATIN1"], lambda data: BOM + data.decode("latin-1").encode(), "LATIN1"),
    "2>&1": (["--verbose"], lambda data: data + b"Connection to db closed.\n", "terminal output"),
    "a terminal": (["--format=custom"], lambda data: crlf(b"Password: \n" + data), "terminal"),
    "a warning above tar": (["--format=tar"], lambda data: WARNING + data, "circular"),
    "tar on a terminal": (["--format=tar"], crlf, "terminal"),
}


def redirected(name: str, folder: Path, options: list[str]) -> bytes:
    """Return the output of `pg_dump 2>&1 |`."""
    tools, conninfo = toolset(17), Conninfo.parse(servers.get(17).url(name, servers.SUPERUSER))
    argv = [str(tools.tool("pg_dump")), "--no-owner", *options]
    environment = conninfo.environment(folder, "by hand") | tools.environment()
    done = subprocess.run(argv, env=environment, check=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    return done.stdout


@pytest.mark.parametrize("how", SAVED)
def test_dump_altered_by_a_shell_terminal_or_editor_restores_with_a_warning(
    restores: Restores, tmp_path: Path, how: str
) -> None:
    options, save, words = SAVED[how]
    server, name = servers.get(17), restores.name()
    source = restores.target(server, NOTES)
    upload = restores.upload(save(redirected(source, tmp_path, options)))
    row = completed(restores.take(restores.at(server, name), upload, "new", name, {"no_owner": True}))
    assert number(server, name, CHECKSUM) == number(server, source, CHECKSUM)
    assert words in " ".join(row.warnings)


def test_custom_archive_with_offsets_is_refused_if_pg_dump_messages_precede_it(
    restores: Restores, tmp_path: Path
) -> None:
    source, file = restores.target(servers.get(17), NOTES), tmp_path / "dump"
    redirected(source, tmp_path, ["--format=custom", f"--file={file}"])
    with pytest.raises(UnknownContent, match="Messages precede the dump"):
        inspect(WARNING + file.read_bytes())


def test_encoding_problems_late_in_a_script_become_restore_warnings(restores: Restores) -> None:
    server, name = servers.get(17), restores.name()
    upload = restores.upload(dump(FILLER + copy("Zoë"), "LATIN1").encode() + BOM + inserts("x").encode())
    warnings = " ".join(completed(restores.take(restores.at(server, name), upload, "new", name)).warnings)
    assert "declares LATIN1" in warnings
    assert "byte order mark" in warnings


def test_script_ending_in_a_pg_dump_error_fails_and_leaves_the_target_unchanged(failing: Failing) -> None:
    content = dump(FILLER).partition("\\.")[0] + "pg_dump: error: query failed\n"
    failing.take(failing.restores.upload(content.encode()), "replace", {}, "pg_dump: error: query failed")


def test_values_before_and_after_a_late_lf_in_a_crlf_script_are_restored_alike(restores: Restores) -> None:
    server, name = servers.get(17), restores.name()
    script = crlf((TABLE + inserts("a\nb") + FILLER + inserts("bare\nLF", "a\nb")).encode())
    upload = restores.upload(script.replace(b"bare\r\n", b"bare\n"))
    row = completed(restores.take(restores.at(server, name), upload, "new", name))
    assert number(server, name, r"SELECT count(*) FROM notes WHERE body = E'a\nb'") == 2
    assert "mixed" not in " ".join(row.warnings)


@pytest.mark.parametrize("options", [{}, {"accept_errors": True}], ids=["default", "continue on error"])
def test_crlf_and_lf_scripts_in_one_file_are_refused_and_restored_once_joined_as_advised(
    failing: Failing, options: dict[str, bool]
) -> None:
    first, second = crlf((TABLE + inserts("a\nb") + FILLER).encode()), inserts("c\r\nd").encode()
    restores, name = failing.restores, failing.target("existing")

    failing.take(restores.upload(first + second), "existing", options, "mixed line", "dos2unix", name=name)

    upload = restores.upload(first.replace(b"\r\n", b"\n") + second)
    completed(restores.take(restores.at(failing.server, name), upload, "existing", name))
    assert number(failing.server, name, r"SELECT count(*) FROM notes WHERE body IN (E'a\nb', E'c\r\nd')") == 2
