"""The embedded server's files in PGBR_HOME/embedded, with their permissions and locking.

data/ log/ run/    the server's directories, owned by the account that it runs as
binaries/          copies of its programs, if that account cannot read the originals
connection.json    the application's connection settings (mode 0600)
superuser          the password of the postgres role (mode 0600)
lock               held by the process that is starting or stopping the server
"""

from __future__ import annotations

import fcntl
import json
import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from pgbr.postgres.servers.os_user import Account, account_by_uid, chown_if_root, grant_traversal
from pgbr.postgres.servers.server_tools import ClusterError

if TYPE_CHECKING:
    import psycopg

LOCK_SECONDS = 600.0


@dataclass(frozen=True)
class Connection:
    """Connection settings for a database on the embedded server. `host` is the socket directory."""

    host: str
    port: int
    user: str
    password: str = field(repr=False)
    dbname: str

    @property
    def url(self) -> str:
        """Return a TCP connection URL, including the password, for any client on this machine."""
        secret = quote(self.password, safe="")
        return f"postgresql://{quote(self.user, safe='')}:{secret}@127.0.0.1:{self.port}/{quote(self.dbname)}"

    def connect(self, **options: Any) -> psycopg.Connection[tuple[Any, ...]]:
        """Open a session in autocommit mode. `options` are additional libpq connection parameters."""
        import psycopg  # Imported late, because Gunicorn's parent process needs none.

        return psycopg.connect(**asdict(self), autocommit=True, **options)


@dataclass(frozen=True)
class Config:
    """The paths of the embedded server's files under PGBR_HOME."""

    home: Path

    @property
    def folder(self) -> Path:
        return self.home / "embedded"

    @property
    def programs(self) -> Path:
        return self.home / "pgtools"

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def run(self) -> Path:
        return self.folder / "run"

    @property
    def connection_file(self) -> Path:
        return self.folder / "connection.json"

    @property
    def password_file(self) -> Path:
        return self.folder / "superuser"

    def major(self) -> int | None:
        """Return the data directory's PostgreSQL major version, or None if it does not exist yet."""
        try:
            return int((self.data / "PG_VERSION").read_text().strip())
        except FileNotFoundError, NotADirectoryError:
            return None
        except PermissionError as error:
            raise ownership_error(self) from error

    def owner(self) -> int | None:
        """Return the uid that owns PGBR_HOME/embedded, or None if it does not exist yet."""
        with suppress(FileNotFoundError, NotADirectoryError):
            return self.folder.stat().st_uid
        return None


def read_connection(config: Config) -> Connection | None:
    """Return the saved connection settings, or None if they are missing or malformed.

    Raise ClusterError if permission is denied.
    """
    try:
        return Connection(**json.loads(config.connection_file.read_text(encoding="utf-8")))
    except FileNotFoundError, NotADirectoryError, ValueError, TypeError:
        return None
    except PermissionError as error:
        raise ownership_error(config) from error


def read_superuser_password(config: Config) -> str | None:
    """Return the superuser's password, or None if its file is missing or empty."""
    try:
        return config.password_file.read_text(encoding="utf-8").strip() or None
    except FileNotFoundError:
        return None


def write_private(config: Config, path: Path, text: str) -> None:
    """Replace a file under `config.folder` atomically, and sync its contents to disk.

    The file gets mode 0600 and the same owner as that directory.
    """
    descriptor, draft = tempfile.mkstemp(prefix=f".{path.name}-", dir=config.folder)
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as stream:
            chown_if_root(stream.fileno(), config.folder.stat())
            stream.write(text)
            stream.flush()
            os.fsync(stream.fileno())
        Path(draft).replace(path)
    except BaseException:
        Path(draft).unlink(missing_ok=True)
        raise


def make_directories(config: Config, account: Account | None) -> None:
    """Create PGBR_HOME and its `embedded` directory, and let the server's account traverse both."""
    mode = 0o711 if os.geteuid() == 0 else 0o700
    missing = [folder for folder in (config.folder, *config.folder.parents) if not folder.exists()]
    try:
        for folder in reversed(missing):
            with suppress(FileExistsError):
                folder.mkdir()
                folder.chmod(mode)
    except OSError as error:
        raise ClusterError(f"PGBR_HOME {config.home} cannot be created: {error}") from error
    if not os.access(config.folder, os.R_OK | os.W_OK | os.X_OK):
        raise ownership_error(config)
    if account is not None:
        grant_traversal(account, config.home)
        grant_traversal(account, config.folder)


def ownership_error(config: Config) -> ClusterError:
    """Return the error to raise if PGBR_HOME/embedded belongs to another user."""
    owner = account_by_uid(config.owner() or 0)
    return ClusterError(
        f"{config.folder} belongs to {owner.name if owner else f'uid {config.owner()}'}. Run pgbr as that "
        f"user or as root, or set PGBR_HOME to a directory that you own."
    )


@contextmanager
def locked(config: Config) -> Iterator[None]:
    """Hold the lock for starting or stopping the server. Raise ClusterError after `LOCK_SECONDS`."""
    descriptor = os.open(config.folder / "lock", os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        chown_if_root(descriptor, config.folder.stat())
        _acquire_lock(descriptor, config)
        yield
    finally:
        os.close(descriptor)


def _acquire_lock(descriptor: int, config: Config) -> None:
    deadline = time.monotonic() + LOCK_SECONDS
    while True:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if time.monotonic() > deadline:
                raise ClusterError(
                    f"Another process has been starting or stopping the server in {config.folder} for "
                    f"{LOCK_SECONDS:.0f} s. Find the process that holds the `lock` file there, and stop it."
                ) from None
            time.sleep(0.02)
        else:
            return
