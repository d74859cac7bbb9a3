"""The PostgreSQL versions that pgbr supports and downloads, and how version numbers are read and compared.

CONTRIBUTING.md has the steps for adding a major version.
"""

from __future__ import annotations

import re

import psycopg

SUPPORTED = (14, 15, 16, 17, 18, 19)
OLDEST_MAJOR, NEWEST_MAJOR = SUPPORTED[0], SUPPORTED[-1]
OLDEST_SOURCE_MAJOR = 12  # Servers from this version on can be dumped and migrated from.
# conda-forge's packages, with the major versions that pgbr asks for.
DOWNLOADS = {
    "postgresql": (14, 15, 16, 17, 18, 19),
    "pgvector": (14, 15, 16, 17, 18, 19),
    "postgis": (16, 17, 18, 19),
}
# Versions that conda-forge may not have yet. pgbr tries to download them, but does not rely on it.
UNCONFIRMED_DOWNLOADS = (19,)

# The major version and the minor release. A prerelease has a negative minor, so it sorts before its release.
Version = tuple[int, int]
PRERELEASE_MINORS = {"devel": -400, "alpha": -300, "beta": -200, "rc": -100}  # "19rc1" is (19, -99).
VERSION = re.compile(r"(\d{1,3})(?:\.(\d{1,3})|(devel|alpha|beta|rc)(\d{0,2}))")


def parse_version(text: object) -> Version | None:
    """Read a version such as "17.10 (Debian 17.10-1)" or "19rc1", or return None."""
    found = VERSION.match(str(text))
    if found is None:
        return None
    major, minor, stage, number = found.groups()
    if stage:
        return int(major), PRERELEASE_MINORS[stage] + int(number or 0)
    return int(major), int(minor)


def format_version(version: Version) -> str:
    """Return a version as PostgreSQL writes it, such as "17.10" or "19rc1"."""
    major, minor = version
    for stage, first in PRERELEASE_MINORS.items():
        if first <= minor < first + 100:
            return f"{major}{stage}{minor - first or ''}"
    return f"{major}.{minor}"


def reported_version(number: int, text: object) -> Version:
    """Return the version of a server from its settings server_version_num and server_version.

    A prerelease has the number of its release, so only the text tells them apart.
    """
    major, minor = divmod(number, 10_000)
    written = parse_version(text)
    if written is not None and written[0] == major and written[1] < 0:
        return written
    return major, minor


def connected_version(info: psycopg.ConnectionInfo) -> Version:
    """Return the version of the server at the other end of a connection."""
    return reported_version(info.server_version, info.parameter_status("server_version"))


def support_note(major: int) -> str:
    """Return what does not work, or is not tested, on a server of this major version, or else ""."""
    if major > NEWEST_MAJOR:
        return (
            f"{untested_version(major)}. It can be dumped, but restores, migrations and repairs into it are "
            "untested, and point-in-time recovery is not available. Upgrade pgbr."
        )
    if not 0 < major < OLDEST_MAJOR:
        return ""
    restores = f"restores need a server with PostgreSQL {OLDEST_MAJOR} or newer"
    if major < OLDEST_SOURCE_MAJOR:
        return f"pgbr is not tested with sources older than PostgreSQL {OLDEST_SOURCE_MAJOR}, and {restores}."
    return f"pgbr can back up and migrate from PostgreSQL {major}, but {restores}."


def untested_version(major: int) -> str:
    """Return the clause that opens every warning about a major version after `NEWEST_MAJOR`."""
    return f"PostgreSQL {major} is newer than {NEWEST_MAJOR}, the newest version that pgbr was tested with"
