"""Compare a restored database with the fingerprint (row counts and checksums) of its dump."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from jobs.pgtools import fingerprint
from jobs.pgtools.asking import asking
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.fingerprint import Difference, Fingerprint
from jobs.pgtools.fingerprint.rows import shown
from jobs.pgtools.flags import DumpFlags
from jobs.processors.at_target import sessions
from jobs.processors.at_target.lock import Hold
from jobs.processors.control import Control

# Check constraints and partitioned tables that use the database's default collation, whose OID is 100.
LOCALE_DEPENDENT = """
SELECT conname::text FROM pg_catalog.pg_constraint WHERE conbin::text LIKE '%:inputcollid 100 %'
UNION
SELECT n.nspname || '.' || c.relname
FROM pg_catalog.pg_partitioned_table p
JOIN pg_catalog.pg_class c ON c.oid = pg_catalog.pg_partition_root(p.partrelid)
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE p.partstrat = 'r' AND 100 = ANY (p.partcollation::oid[])
"""


@dataclass(frozen=True)
class Compared:
    """The result of a comparison. `unread` holds sentences about what could not be compared."""

    differences: list[Difference]
    unread: list[str]


def compared(manifest: dict[str, Any], hold: Hold, name: str, control: Control) -> Compared | None:
    """Compare the database `name` with the backup's fingerprint, or return None if none is usable.

    Owners and privileges are not compared, because a drill does not restore them.
    """
    expected = fingerprint.from_json(manifest.get("fingerprint"))
    if expected is None:
        return None
    try:
        flags = fingerprint.of_copy(DumpFlags.from_dict(manifest.get("flags") or {}))
    except InvalidFlags:
        return None
    found = _read(hold, name, replace(flags, no_privileges=True), expected.level, control)
    return Compared(fingerprint.compare(expected, found), [*expected.unread, *found.unread])


def find_locale_dependent(hold: Hold, name: str) -> set[str]:
    """Return the check constraints and partitioned tables that may reject valid rows in another locale."""
    with hold.open(name) as session, asking(session):
        return {shown(found) for (found,) in session.execute(LOCALE_DEPENDENT)}


def _read(hold: Hold, name: str, flags: DumpFlags, level: str, control: Control) -> Fingerprint:
    with hold.open(name) as session, control.killing(lambda: sessions.cancel(session)):
        return fingerprint.read(session, flags, level, enough=control.stopped)
