"""Facts about a backup that are shown with its result, but are too common to be warnings."""

from __future__ import annotations

from jobs.catalog.manifest import LOGINS_KEY
from pgbr.postgres.dump.standby import Standby
from pgbr.util.text import join_names


def password_note(manifest: object) -> str:
    """Return a sentence that names the logins whose passwords the backup lacks, or "" if it has them."""
    if not isinstance(manifest, dict) or manifest.get("role_passwords") is not False:
        return ""
    note = "The backup's role could not read role passwords, so a restore creates missing roles without them."
    logins = manifest.get(LOGINS_KEY)
    if not (isinstance(logins, list) and logins):
        return note
    return f"{note} On a new server, these logins need a password: {join_names(list(map(str, logins)))}."


def standby_note(manifest: object) -> str:
    """Return a sentence with the replay time of the standby that was dumped, or "" for a primary."""
    standby = Standby.from_manifest(manifest) if isinstance(manifest, dict) else None
    return f"The source was a standby. {standby.describe_replay()}" if standby else ""
