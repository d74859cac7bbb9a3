"""Management of a local PostgreSQL cluster: its data directory, socket directory and process.

The server requires a password (SCRAM) for every connection, listens only on its socket and on 127.0.0.1, and
outlives the process that started it. Callers must ensure that only one process at a time initializes, starts
or stops a cluster.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import shutil
import subprocess
import tempfile
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from pgbr.postgres.servers import postmaster
from pgbr.postgres.servers.free_port import port_is_free
from pgbr.postgres.servers.os_user import Account
from pgbr.postgres.servers.server_tools import ClusterError, ServerTools, error_output
from pgbr.util.files import exists
from pgbr.util.text import quote_identifier

# A socket path is limited to 107 bytes on Linux and 103 on macOS. The file name uses 15 of them.
MAX_SOCKET_DIR_BYTES = 88
# Used only for a socket directory, which `_make_directory` verifies is owned by the server's account.
TEMP_DIR = "/tmp"  # noqa: S108  # nosec B108
START_SECONDS = 300.0
STOP_SECONDS = 120
LOCALES = ("C.UTF-8", "C")


class PortTaken(ClusterError):
    """Another process is listening on the port that the server was supposed to use."""


def accepts_connections(host: str | Path, port: int) -> bool:
    """Return whether a server accepts connections at this address. No password is sent.

    The result is false while the server is recovering or shutting down.
    """
    from psycopg import conninfo, pq  # Imported late, because Gunicorn's parent process needs none.

    target = conninfo.make_conninfo(host=str(host), port=port, user="pgbr", dbname="pgbr", connect_timeout=5)
    return pq.PGconn.ping(target.encode()) == pq.Ping.OK


class Cluster:
    """A PostgreSQL server, identified by its directories.

    `binaries` contains initdb, pg_ctl and postgres, `library_path` any extra libraries that they need, and
    `locale_path` any extra locales. `account` is the account that the server runs as (see `server_account`),
    or None for the current user. Logs are written to a `log` directory next to `data`. If `network` is false,
    the server listens only on its socket.
    """

    def __init__(
        self,
        binaries: Path,
        data: Path,
        run: Path,
        *,
        account: Account | None,
        library_path: Path | None = None,
        locale_path: Path | None = None,
        network: bool = True,
    ) -> None:
        self.tools = ServerTools(binaries, library_path, locale_path)
        self.data = data.resolve()
        self.run = _usable_socket_dir(run.resolve(), account)
        self.log = self.data.parent / "log"
        self.account = account
        self._addresses = "127.0.0.1" if network else ""

    @property
    def initialised(self) -> bool:
        """Return whether a complete data directory exists."""
        return exists(self.data / "PG_VERSION")

    def pid(self) -> int | None:
        """Return the server's process id, or None if it is not running or is a zombie."""
        entry = postmaster.read_pid_file(self.data)
        return entry.pid if entry and postmaster.is_serving(entry.pid, self.data, self.account) else None

    def running(self) -> bool:
        """Return whether the server's process exists. It may still be starting up."""
        return self.pid() is not None

    @property
    def port(self) -> int | None:
        """Return the port recorded in postmaster.pid, or None if there is none."""
        entry = postmaster.read_pid_file(self.data)
        return (entry.port or None) if entry else None

    def is_ready(self) -> bool:
        """Return whether the server accepts socket connections, even if its process is not visible."""
        return self.port is not None and accepts_connections(self.run, self.port)

    def init(self, superuser: str, password: str, *, settings: Mapping[str, str] | None = None) -> None:
        """Create the data directory with a superuser, and append `settings` to postgresql.conf.

        The directory is renamed into place only when it is complete, so an interrupted run never leaves a
        partial one. The cluster uses UTF8, the locale C.UTF-8 (or C if that is unavailable) and data
        checksums. Raise ClusterError on failure.
        """
        if exists(self.data) and (not self.data.is_dir() or any(self.data.iterdir())):
            raise ClusterError(
                f"{self.data} exists and is not empty. Nothing was changed. Move it elsewhere first."
            )
        self._remove_staging()
        try:
            self.data.parent.mkdir(parents=True, exist_ok=True)
            staging = Path(tempfile.mkdtemp(prefix=f"{self.data.name}.init-", dir=self.data.parent))
            try:
                self._chown_to_account(staging)
                self._initdb(staging, superuser, password, settings or {})
                (staging / "data").rename(self.data)
                fsync_directory(self.data.parent)
            finally:
                shutil.rmtree(staging, ignore_errors=True)
        except OSError as error:
            raise ClusterError(f"The data directory {self.data} could not be created: {error}") from error

    def start(self, port: int) -> None:
        """Start the server and wait up to START_SECONDS, including crash recovery, until it is ready.

        If the server is already running, wait for it. It then keeps its current port, so read `port`
        afterwards. Raise PortTaken, or ClusterError with the end of the log.
        """
        deadline = time.monotonic() + START_SECONDS
        if not self.running() and not self.is_ready():
            self._launch(port)
        while not self.is_ready():
            if not self.running():
                raise ClusterError(f"PostgreSQL in {self.data} exited during startup: {self.log_tail()}")
            if time.monotonic() > deadline:
                late = f"did not accept connections within {START_SECONDS:.0f} s"
                raise ClusterError(f"PostgreSQL in {self.data} {late}: {self.log_tail()}")
            time.sleep(0.02)

    def stop(self, mode: str = "fast") -> None:
        """Stop the server, if it is running, and wait for it to exit.

        `mode` is "smart", "fast" or "immediate". Raise ClusterError if the server does not stop, or if its
        process is not visible because it runs in another container.
        """
        if self.running():
            wait = ["-w", "-t", str(STOP_SECONDS)]
            result = self._run("pg_ctl", "stop", "-D", str(self.data), "-m", mode, *wait)
            if result.returncode != 0 and self.running():
                raise ClusterError(f"PostgreSQL in {self.data} did not stop ({mode}): {error_output(result)}")
        elif self.is_ready():
            raise ClusterError(
                f"PostgreSQL in {self.data} is running in another container or host. Stop it there."
            )
        self._clear_leftovers()

    def set_password(self, role: str, password: str) -> None:
        """Set a role's password in single-user mode, without the old one. The server must be stopped."""
        statement = f"ALTER ROLE {quote_identifier(role)} PASSWORD {_single_quote(password)};\n"
        self._clear_leftovers()
        result = self._run("postgres", "--single", "-D", str(self.data), "postgres", stdin=statement)
        if result.returncode != 0 or "ERROR:" in result.stderr:
            raise ClusterError(
                f"The password of {role} in {self.data} could not be set (exit status {result.returncode})."
            )

    def log_tail(self) -> str:
        """Return the last lines of the newest log files, or "" if there are none."""
        logs = sorted(self.log.glob("*.log"), key=lambda path: path.lstat().st_mtime)
        parts = []
        for path in logs[-2:]:
            with suppress(OSError), os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW), "rb") as stream:
                stream.seek(max(0, path.lstat().st_size - 2000))
                parts.append(stream.read().decode(errors="replace").strip())
        return "\n".join(part for part in parts if part)

    def _launch(self, port: int) -> None:
        self._remove_staging()
        self._clear_leftovers()
        for folder in (self.run, self.log):
            self._make_directory(folder)
        start_log = self.log / "start.log"
        start_log.unlink(missing_ok=True)
        wait = ["-w", "-t", str(int(START_SECONDS))]
        target = ["-D", str(self.data), "-l", str(start_log), "-o", self._options(port)]
        result = self._run("pg_ctl", "start", *target, *wait, timeout=START_SECONDS + 10)
        if result.returncode == 0 or self.running():
            return
        if not port_is_free(port):
            raise PortTaken(f"PostgreSQL in {self.data} cannot start: port {port} of 127.0.0.1 is in use.")
        reason = f"{error_output(result)} {self.log_tail()}"
        raise ClusterError(f"PostgreSQL in {self.data} did not start: {reason}")

    def _options(self, port: int) -> str:
        options = {
            "port": str(port),
            "listen_addresses": self._addresses,
            "unix_socket_directories": quote_identifier(str(self.run)),
            "unix_socket_permissions": "0700",
        }
        return " ".join(f"-c {shlex.quote(f'{name}={value}')}" for name, value in options.items())

    def _clear_leftovers(self) -> None:
        surviving = postmaster.clear_leftovers(self.data, self.run, self.account)
        if surviving:
            raise ClusterError(
                f"Processes {surviving} of an earlier server still use {self.data} and cannot be killed. "
                "They are probably waiting for I/O. Nothing was started. Check the disk or restart the host."
            )

    def _remove_staging(self) -> None:
        for leftover in self.data.parent.glob(f"{self.data.name}.init-*"):
            shutil.rmtree(leftover, ignore_errors=True)

    def _initdb(self, staging: Path, superuser: str, password: str, settings: Mapping[str, str]) -> None:
        """Run initdb in staging/data, passing the password in a file that only the account can read."""
        password_file = staging / "password"
        password_file.touch(mode=0o600)
        password_file.write_text(password + "\n", encoding="utf-8")
        self._chown_to_account(password_file)
        target = staging / "data"
        options = ["-D", str(target), f"--username={superuser}", f"--pwfile={password_file}"]
        options += ["--auth=scram-sha-256", "--encoding=UTF8", "--data-checksums"]
        options += ["--no-sync"] if settings.get("fsync") == "off" else []
        for locale in LOCALES:
            result = self._run("initdb", *options, f"--locale={locale}")
            if result.returncode == 0 or "locale" not in result.stderr:
                break
            shutil.rmtree(target, ignore_errors=True)
        password_file.unlink()
        if result.returncode != 0:
            raise ClusterError(f"initdb could not create {self.data}: {error_output(result)}")
        with (target / "postgresql.conf").open("a", encoding="utf-8") as conf:
            conf.writelines(f"{name} = {_single_quote(value)}\n" for name, value in settings.items())
            conf.flush()
            os.fsync(conf.fileno())

    def _run(
        self, program: str, *arguments: str, stdin: str = "", timeout: float = START_SECONDS
    ) -> subprocess.CompletedProcess[str]:
        return self.tools.run(program, *arguments, account=self.account, stdin=stdin, timeout=timeout)

    def _make_directory(self, folder: Path) -> None:
        """Create a private directory for the server's account.

        Reject an existing one with another owner, which anyone could have created under /tmp.
        """
        with suppress(FileExistsError):
            folder.mkdir(mode=0o700, parents=True)
            self._chown_to_account(folder)
        owner = self.account.uid if self.account else os.geteuid()
        if folder.is_symlink() or not folder.is_dir() or folder.stat().st_uid != owner:
            raise ClusterError(
                f"{folder} must be a directory owned by uid {owner}. Remove it or change its owner."
            )
        folder.chmod(0o700)

    def _chown_to_account(self, path: Path) -> None:
        if self.account is not None:
            os.chown(path, self.account.uid, self.account.gid, follow_symlinks=False)


def _single_quote(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _usable_socket_dir(run: Path, account: Account | None) -> Path:
    """Return the socket directory `run`, or a short substitute if clients could not use it.

    Socket paths have a length limit, and libpq treats a comma as a separator between hosts.
    """
    if len(os.fsencode(run)) <= MAX_SOCKET_DIR_BYTES and "," not in str(run):
        return run
    short = f"pgbr-{hashlib.sha256(os.fsencode(run)).hexdigest()[:12]}"
    parent = "/run" if account is not None and Path("/run").is_dir() else TEMP_DIR
    return Path(parent) / short


def fsync_directory(folder: Path) -> None:
    """Flush a directory's entries, or a file, to disk, so that they survive a power failure."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
