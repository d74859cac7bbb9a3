"""The default location of the state directory, PGBR_HOME."""

from __future__ import annotations

import os
from hashlib import sha256
from pathlib import Path

from pgbr.postgres.servers.os_user import OTHER_USER, can_access
from pgbr.util.files import exists

STATE_DIRS = ("embedded", "keys", "backups")


def default_home(parent: Path, name: str = "var") -> Path:
    """Return the default PGBR_HOME: the directory `name` in `parent`, such as `var` in a checkout.

    For root, use /var/lib/pgbr-<8 hex digits derived from the path> if the server's account cannot traverse
    `parent`. A location with existing state takes precedence, so that a change of permissions never switches
    pgbr to an empty instance.
    """
    inside = parent / name
    if os.geteuid() != 0:
        return inside
    digest = sha256(os.fsencode(parent.resolve())).hexdigest()[:8]
    outside = Path(f"/var/lib/pgbr-{digest}")
    for home in (inside, outside):
        if any(exists(home / name) for name in STATE_DIRS):
            return home
    return inside if can_access(OTHER_USER, parent) else outside
