"""The identity of a PGBR_HOME, used to tell which host a local storage belongs to.

Each PGBR_HOME has a name of the form `<host> <random>`, kept in a file that is created once. Neither the path
nor the host name is enough: several machines can use the same path, and containers that share one directory
each have a different host name.
"""

from __future__ import annotations

import os
import secrets
import socket
from contextlib import suppress
from functools import cache
from pathlib import Path

from django.conf import settings


def home_name() -> str:
    """Return the name of this process's PGBR_HOME.

    Return "" if the name cannot be stored. All hosts are then treated as the same.
    """
    try:
        return _read_or_create_name(settings.HOME_NAME_FILE)
    except OSError:
        return ""


def is_in_home(home: str, directory: str) -> bool:
    """Return whether the PGBR_HOME that contains `directory`, as seen from this host, is named `home`."""
    name_file = Path(directory).parent / settings.HOME_NAME_FILE.name
    try:
        return name_file.read_text(encoding="utf-8").strip() == home
    except OSError, UnicodeDecodeError:
        return False


def host_of(home: str) -> str:
    """Return the name of the host that created the PGBR_HOME named `home`."""
    return home.partition(" ")[0]


@cache
def _read_or_create_name(path: Path) -> str:
    if not path.exists():
        path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
        draft = path.with_name(f"{path.name}.{secrets.token_hex(4)}")
        draft.write_text(f"{socket.gethostname()[:200]} {secrets.token_hex(8)}\n", encoding="utf-8")
        with suppress(FileExistsError):  # Another process created it first.
            os.link(draft, path)
        draft.unlink()
    return path.read_text(encoding="utf-8").strip()
