"""Comparing an unpacked base backup with its manifest, by pg_verifybackup."""

from __future__ import annotations

import hashlib
import re
import tempfile
from collections.abc import Iterable
from pathlib import Path

from jobs.pitr.base_backup.archive import MANIFEST
from jobs.pitr.recovery.temporary_server import TemporaryServer
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.errors import ToolFailed
from pgbr.postgres.client.programs.process import spawn

MAX_EARLY_FILES = 20_000  # Each becomes an argument of the last run.
FILE_ENTRY = re.compile(rb'\{ "Path": "([\w./]+)", .* \}')
ONE_FILE = b'{ "PostgreSQL-Backup-Manifest-Version": 1,\n"Files": [\n%b\n],\n'
VERSION_FILE = "PG_VERSION"  # Without it, version 18 takes a directory for a backup in tar format.


class Verifier:
    """The verification of one server's files. Its methods raise `JobFailed` or `Stopped`.

    A file can be verified as soon as it is written, which saves reading it from the disk again. `verify_rest`
    covers all others. It also checks the manifest itself and the WAL, and finds missing and extra files.
    """

    def __init__(self, server: TemporaryServer, control: JobControl) -> None:
        self._server = server
        self._control = control
        self._entries: dict[str, bytes] = {}
        self._verified: list[str] = []

    def expect(self, names: Iterable[str]) -> None:
        """Choose the files for `verify_early`. The manifest must have been unpacked."""
        wanted = set(names)
        with (self._server.data / MANIFEST).open("rb") as manifest:
            for line in manifest:
                entry = FILE_ENTRY.match(line)
                if entry and entry[1].decode() in wanted and len(self._entries) < MAX_EARLY_FILES:
                    self._entries[entry[1].decode()] = entry[0]

    def verify_early(self, name: str) -> None:
        """Verify an expected file, as the only one of a backup that has its entry of the manifest."""
        if name not in self._entries:
            return
        manifest = ONE_FILE % self._entries[name]
        manifest += b'"Manifest-Checksum": "%b"}\n' % hashlib.sha256(manifest).hexdigest().encode()
        with tempfile.TemporaryDirectory(dir=self._server.folder) as directory:
            backup = Path(directory)
            (backup / MANIFEST).write_bytes(manifest)
            (backup / VERSION_FILE).touch()
            (backup / name).parent.mkdir(parents=True, exist_ok=True)
            (backup / name).symlink_to(self._server.data / name)
            self._run(backup, ["--no-parse-wal", f"--ignore={VERSION_FILE}"])
        self._verified.append(name)

    def verify_rest(self, *, has_wal: bool) -> None:
        options = [f"--ignore={name}" for name in self._verified]
        self._run(self._server.data, options if has_wal else [*options, "--no-parse-wal"])

    def _run(self, backup: Path, options: list[str]) -> None:
        tools = self._server.tools
        argv = [str(tools.bin / "pg_verifybackup"), "--exit-on-error", *options, str(backup)]
        try:
            with (
                spawn(argv, tools.environment(), cwd=backup, stdout=False) as child,
                self._control.kill_on_stop(child.kill),
            ):
                child.check()
        except ToolFailed as error:
            self._control.check_tool(error)
            raise JobFailed(f"The base backup is corrupt. {error} Take a new base backup.") from error
