"""Generation of SECRET_KEY and ENCRYPTION_KEY, stored in PGBR_HOME, for the embedded database.

With DATABASE_URL, both keys must come from the environment instead. Several machines have to share them, and
losing a key that was generated in a disposable container would make every stored password unreadable.
"""

from __future__ import annotations

import fcntl
import os
import secrets
from pathlib import Path

from cryptography.fernet import Fernet

from pgbr.postgres.os_user import LocalServerError, chown_if_root


def get_or_create_key(home: Path, name: str) -> str:
    """Return the key `name` from `home`/keys, generating it with mode 0600 on first use.

    Safe to call from concurrent processes. Raise LocalServerError if the directory cannot be used.
    """
    try:
        return _get_or_create_key(home, name)
    except OSError as error:
        raise LocalServerError(
            f"PGBR_HOME {home} cannot be used: {error.filename or home}: {error.strerror or error}. It must "
            "be a folder that this account can write to; name another one with PGBR_HOME."
        ) from error


def _get_or_create_key(home: Path, name: str) -> str:
    folder = home / "keys"
    home.mkdir(mode=0o711, parents=True, exist_ok=True)
    folder.mkdir(mode=0o700, exist_ok=True)
    chown_if_root(folder, home.stat())
    path = folder / name
    with open(folder / ".lock", "w", encoding="ascii") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            key = Fernet.generate_key().decode() if name == "encryption" else secrets.token_urlsafe(50)
            _write(path, key)
            chown_if_root(path, home.stat())
    return path.read_text(encoding="ascii").strip()


def _write(path: Path, key: str) -> None:
    draft = path.with_suffix(".new")
    draft.unlink(missing_ok=True)
    with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w", encoding="ascii") as file:
        file.write(key + "\n")
        file.flush()
        os.fsync(file.fileno())
    draft.rename(path)
