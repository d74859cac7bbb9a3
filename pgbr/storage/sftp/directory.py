"""A storage's directory on an SFTP server: its paths, sessions, retries and error messages."""

from __future__ import annotations

import posixpath
import re
import stat as modes
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from pgbr.storage.base import ObjectMissing, StopCheck, StoreError, never_stop
from pgbr.storage.local.folder import is_part
from pgbr.storage.retry import Retrier
from pgbr.storage.sftp.pool import POOL
from pgbr.storage.sftp.session import (
    BAD_MESSAGE,
    FAILURE,
    NO_SUCH_FILE,
    PERMISSION_DENIED,
    UNSUPPORTED,
    Attributes,
    Rejected,
    Session,
    Truncated,
)
from pgbr.storage.sftp.transport import Account, ConnectionFailed
from pgbr.util.text import UNSTORABLE

ANSWER_SECONDS = 60
INTERACTIVE_ANSWER_SECONDS = 10  # while a user is waiting and a web thread is occupied
FULL_DISK_BYTES = 2**20
NO_SPACE = re.compile(r"no space|(enough|insufficient) (disk )?space|disk (is )?full|quota exceeded", re.I)


@dataclass(frozen=True)
class Directory:
    """`root` is absolute, or relative to where the account starts. `name` begins every message."""

    name: str
    account: Account
    root: str
    retry_seconds: float

    def path(self, key: str) -> str:
        """Return the path of an object. Raise `StoreError` if the key leaves the root or names a part."""
        steps = key.split("/")
        if is_part(steps[-1]) or any(step in ("", ".", "..") or UNSTORABLE.search(step) for step in steps):
            raise StoreError(f"{self.name}: {key!r} is not a valid file path in an SFTP storage.")
        return posixpath.join(self.root, key)

    def beside(self, key: str, name: str) -> str:
        """Return the path of the file `name` in the directory of `key`."""
        return posixpath.join(posixpath.dirname(self.path(key)), name)

    def parent(self, key: str) -> str:
        return posixpath.dirname(self.path(key)) or "."

    def where(self, key: str) -> str:
        return f"{self.name}, {key}" if key else self.name

    def connect(self, stop: StopCheck) -> Session:
        """Return a working session. Pass it to `POOL.give_back`, or close it."""
        interactive = self.retry_seconds <= INTERACTIVE_ANSWER_SECONDS
        seconds = INTERACTIVE_ANSWER_SECONDS if interactive else ANSWER_SECONDS
        while (session := POOL.take(self.account)) is not None:
            session.transport.stop, session.transport.seconds = stop, seconds
            try:
                with suppress(Rejected):  # The server may have gone away while the session was idle.
                    session.find(".")
            except ConnectionFailed:
                session.close()
                POOL.close_idle(self.account)
            except BaseException:
                session.close()
                raise
            else:
                return session
        return Session(self.account, seconds, stop)

    @contextmanager
    def session(self, doing: str, key: str, stop: StopCheck = never_stop) -> Iterator[Session]:
        """Yield a session, and convert the block's errors as `errors` does."""
        with self.errors(doing, key):
            session = self.connect(stop)
            try:
                yield session
            except ObjectMissing:
                POOL.give_back(session)
                raise
            except BaseException:
                session.close()  # This also closes the files that are open on the server.
                raise
            POOL.give_back(session)

    def run[T](self, doing: str, key: str, step: Callable[[Session], T], stop: StopCheck = never_stop) -> T:
        """Run `step`, and repeat it on a new connection during an outage."""

        def attempt() -> T:
            with self.session(doing, key, stop) as session:
                return step(session)

        return Retrier(self.retry_seconds, stop).run(attempt)

    @contextmanager
    def errors(self, doing: str, key: str) -> Iterator[None]:
        """Convert failures inside the block to a `StoreError` that names the operation `doing`."""
        failed = f"{self.where(key)}: cannot {doing}"
        try:
            yield
        except ConnectionFailed as error:
            raise StoreError(f"{failed}. {error}", transient=error.transient) from error
        except Truncated as error:
            raise StoreError(f"{failed}: it was truncated while it was being read.") from error
        except Rejected as error:
            if error.code == NO_SUCH_FILE:
                hint = "Check the directory, and that no other program modifies it."
            elif error.code == PERMISSION_DENIED:
                hint = (
                    "Give the account access to the directory. In a chroot, paths start at the chroot, and "
                    "only its subdirectories can be writable."
                )
            elif error.code == BAD_MESSAGE:
                hint = "The path may be too long for the server."
            elif error.code == UNSUPPORTED:
                hint = "The server must support writing, reading and renaming files."
            elif NO_SPACE.search(str(error)):
                hint = "Free space on the server, or raise the account's quota."
            else:
                hint = "Look for the cause in the server's log."
            raise StoreError(f'{failed}: the server answered "{error}". {hint}') from error

    def explain_full_disk(self, session: Session, key: str, error: Rejected) -> None:
        """Raise `StoreError` if a write was rejected because the disk is full, which SFTP has no code for."""
        free = session.free_bytes(self.root or ".") if error.code == FAILURE else None
        if free is not None and free < FULL_DISK_BYTES:
            raise StoreError(
                f"{self.where(key)}: cannot write the file. The server's disk is full. Free space, delete "
                "old backups, or choose another storage."
            ) from error

    def require_root(self, session: Session) -> None:
        """Raise `StoreError` if the root is missing, because an unmounted disk has lost no files."""
        found = session.find(self.root or ".", follow=True)
        if found is None:
            raise StoreError(
                f"{self.name}: the directory {self.root} does not exist on the server. Create it, or mount "
                "its disk."
            )
        if not modes.S_ISDIR(found.mode):
            raise StoreError(f"{self.name}: {self.root} is a file. Choose a different directory.")

    def require_file(self, session: Session, key: str, same_as: Attributes | None = None) -> Attributes:
        found = session.find(self.path(key))
        if found is None:
            self.require_root(session)
            raise ObjectMissing(f"{self.where(key)}: the file does not exist.")
        if not modes.S_ISREG(found.mode):
            raise ObjectMissing(f"{self.where(key)}: not a regular file.")
        if same_as not in (None, found):
            raise StoreError(f"{self.where(key)}: the file changed while it was being read.")
        return found

    def entries(self, session: Session, folder: str) -> dict[str, Attributes]:
        """Return the entries of `folder`, which is "" or ends in a slash. A missing one has none."""
        try:
            return session.entries(self.parent(f"{folder}any"))
        except Rejected as error:
            if error.code != NO_SUCH_FILE:
                raise
        self.require_root(session)
        return {}


def make_directories(session: Session, path: str) -> None:
    """Create a directory and its missing parents. Existing parents need not be readable."""
    missing = []
    while path.strip("/") and session.find(path, follow=True) is None:
        missing.append(path)
        path = posixpath.dirname(path)
    for path in reversed(missing):
        try:
            session.make_directory(path)
        except Rejected:
            if session.find(path, follow=True) is None:  # Otherwise another worker came first.
                raise
        session.sync_directory(posixpath.dirname(path) or ".")
