"""Uses psql as the oracle for SQL scripts: no script that pgbr accepts may create a canary file."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from pgbr.postgres.dumpfiles.script.buffer import BYTE_ORDER_MARK
from pgbr.postgres.dumpfiles.script.errors import ScriptError, ScriptFailed
from pgbr.postgres.dumpfiles.script.loader import ScriptLoader
from tests import servers

# If the server rejects a COPY, psql reads its data rows as SQL, whereas pgbr skips them.
_REFUSED_COPY = re.compile(r"^line \d+: COPY ", re.IGNORECASE)
_COPY_IN_A_ROW = re.compile(rb"\\;[^;]*COPY", re.IGNORECASE)
# In psql 15 and later, an empty statement after a COPY makes it skip the rest of its input.
_EMPTY_AFTER_COPY = re.compile(rb"\n\\\.\r?\n(?:[ \t\r\n\f\v]|--[^\n]*\n|/\*.*?\*/)*\\?;", re.DOTALL)
SECONDS = 120


@dataclass
class Judge:
    """Runs scripts through both pgbr's loader and psql.

    The database `name` on `server` must have a table fuzz(a text). Canary files are created in `folder`.
    """

    server: servers.TestServer
    name: str
    folder: Path
    session: psycopg.Connection[Any] | None = None

    def ready(self, script: bytes, canary: Path) -> bytes:
        return script.replace(b"CANARY", os.fsencode(canary)).replace(b"DBNAME", self.name.encode())

    def lets_through(self, script: bytes) -> bool:
        """Run the script on the server and return whether pgbr's loader accepts it.

        A statement that the server rejects still counts as accepted. Also return False for scripts on which
        psql is known to behave differently.
        """
        script = self.ready(script, self.folder / "loaded")
        try:
            result = ScriptLoader(
                self._fresh(), target_name=self.name, single_transaction=False, accept_errors=True,
                on_progress=lambda _line, _words: None, stop=lambda: False,
            ).run([script], lambda: None)  # fmt: skip
        except ScriptError, ScriptFailed:
            return False
        known = _COPY_IN_A_ROW.search(script) or _EMPTY_AFTER_COPY.search(script)
        return not (known or any(map(_REFUSED_COPY.match, result.first)))

    def misread(self, major: int, scripts: Sequence[bytes]) -> list[bytes]:
        """Return the scripts in which psql runs a meta-command or ends inside an open construct."""
        if not scripts or not self._fired(major, scripts):
            return []
        alone = [script for script in scripts if self._fired(major, [script])]
        return alone or list(scripts)

    def close(self) -> None:
        if self.session:
            self.session.close()

    def _fresh(self) -> psycopg.Connection[Any]:
        if self.session is None or self.session.closed:
            url = self.server.superuser_url(self.name)
            self.session = psycopg.connect(url, autocommit=True, prepare_threshold=None)
        self.session.execute("DISCARD ALL")
        return self.session

    def _fired(self, major: int, scripts: Sequence[bytes]) -> bool:
        place = self.folder / "canaries"
        place.mkdir()
        try:
            ready = [self.ready(script, place / str(n)) for n, script in enumerate(scripts)]
            said = self.psql(major, b"".join(_framed(n, script) for n, script in enumerate(ready)))
            return any(place.iterdir()) or any(f"done-{n}\n" not in said for n in range(len(scripts)))
        finally:
            shutil.rmtree(place)

    def psql(self, major: int, script: bytes, *options: str) -> str:
        """Run a script through psql and return its output."""
        toolset = servers.toolset(major)
        argv = [str(toolset.tool("psql")), "-X", "-q", "-w", *options, self.server.superuser_url(self.name)]
        environment = {"PATH": os.defpath, "PGCLIENTENCODING": "UTF8", **toolset.environment()}
        done = subprocess.run(
            argv, input=script, env=environment, cwd=self.folder, timeout=SECONDS, check=False,
            stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        )  # fmt: skip
        return done.stdout.decode("latin-1")


def _framed(number: int, script: bytes) -> bytes:
    r"""Wrap a script so that it can be concatenated with others, and print a marker after it.

    The byte order mark is removed because psql skips it only on its first line. Any statement that \; left in
    the query buffer is discarded.
    """
    text = script.removeprefix(BYTE_ORDER_MARK)
    return b"DISCARD ALL;\n" + text + b"\n\\r\n\\echo done-" + str(number).encode() + b"\n"
