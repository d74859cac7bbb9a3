"""Compare the access in two databases that are about to swap their names, without a dump."""

from __future__ import annotations

from collections.abc import Collection

from jobs.restore.access_check.compare import Comparison, resolve_roles
from jobs.restore.access_check.live import OWN_ROLES, add_database, read_access, read_roles
from jobs.restore.access_check.model import DatabaseAccess
from jobs.restore.access_check.report import access_warnings
from jobs.restore.access_check.risks import changed_access
from jobs.risks.found import FoundRisk
from jobs.target.lock import TargetLock
from pgbr.postgres.restore.flags import RestoreFlags


class SwappedAccess:
    """The access in the locked target, and in the database `incoming`. Reading it raises `PgToolsError`."""

    def __init__(self, lock: TargetLock, incoming: str, flags: RestoreFlags) -> None:
        self._lock = lock
        self._flags = flags
        self._live = self._read(lock.name)
        self._incoming = self._read(incoming)
        self._incoming.adopt_spelling(self._live)
        self._roles = resolve_roles(read_roles(lock.any_session))
        ((self._login, self._user),) = lock.any_session.execute(OWN_ROLES)

    def risks(self) -> list[FoundRisk]:
        return changed_access(self._compare(self._live, self._incoming), self._lock.name)

    def warnings(self) -> list[str]:
        return self._report(self._compare(self._live, self._incoming))

    def is_reported(self, warnings: Collection[str], *, is_undo: bool) -> bool:
        """Return whether the databases differ only as the job with these warnings made them differ."""
        previous, restored = (self._incoming, self._live) if is_undo else (self._live, self._incoming)
        return set(self._report(self._compare(previous, restored))).issubset(warnings)

    def _report(self, comparison: Comparison) -> list[str]:
        return list(access_warnings(comparison, self._flags, self._lock.name, self._login))

    def _compare(self, before: DatabaseAccess, after: DatabaseAccess) -> Comparison:
        own_roles = {self._login, self._user, self._flags.role}
        return Comparison(after, before, after, self._roles, self._roles, own_roles)

    def _read(self, name: str) -> DatabaseAccess:
        with self._lock.open_session(name) as session:
            access = read_access(session)
        add_database(self._lock.any_session, access, name)
        return access
