"""The warning for a dump in an archive format that this release of pgbr cannot read."""

from __future__ import annotations

from pgbr.postgres.dumpfiles.archive.toc import MAGIC, MAX_FORMAT_VERSION

# A tar archive starts with the 512-byte header of its toc.dat.
MAGIC_OFFSETS = (0, 512)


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
