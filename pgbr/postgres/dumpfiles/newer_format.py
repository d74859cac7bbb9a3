"""The PostgreSQL major versions that pgbr supports, and what to tell users about the others."""

from __future__ import annotations

from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive.toc import MAGIC, MAX_FORMAT_VERSION

MIN_SOURCE_MAJOR = 12
MIN_TARGET_MAJOR = 14
# A tar archive starts with the 512-byte header of its toc.dat.
MAGIC_OFFSETS = (0, 512)


class UnsupportedTarget(PgToolsError):
    """The target of a restore or migration runs a PostgreSQL version that is too old."""


def old_version_note(major: int) -> str:
    """Return what does not work for a server of this major version, or "" if everything does."""
    if not 0 < major < MIN_TARGET_MAJOR:
        return ""
    restores = f"restores need a server with PostgreSQL {MIN_TARGET_MAJOR} or newer"
    if major < MIN_SOURCE_MAJOR:
        return f"pgbr is not tested with sources older than PostgreSQL {MIN_SOURCE_MAJOR}, and {restores}."
    return f"pgbr can back up and migrate from PostgreSQL {major}, but {restores}."


def require_supported_target(major: int) -> None:
    """Raise `UnsupportedTarget` if pgbr cannot restore into a server of this major version."""
    if 0 < major < MIN_TARGET_MAJOR:
        raise UnsupportedTarget(
            f"The target runs PostgreSQL {major}, but restores and migrations need {MIN_TARGET_MAJOR} or "
            "newer. Add a database on a newer server and use it as the target, or download the backup and "
            "restore it manually."
        )


def newer_format_warning(head: bytes) -> str:
    """Return a warning if the archive that starts with `head` is too new for pgbr to read, or else ""."""
    for offset in MAGIC_OFFSETS:
        version = tuple(head[offset + len(MAGIC) :][:2])
        if head.startswith(MAGIC, offset) and version > MAX_FORMAT_VERSION:
            return (
                f"This release of pgbr cannot restore archive format {'.'.join(map(str, version))}, which "
                "this pg_dump writes. Upgrade pgbr, use `--format plain`, or restore the downloaded backup "
                "with pg_restore."
            )
    return ""
