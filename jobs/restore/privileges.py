"""The steps around a load that give the restored objects the privileges that they had in the source."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import nullcontext

import psycopg
from psycopg import sql

from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script import default_privileges
from pgbr.postgres.dumpfiles.script.default_privileges import DefaultPrivilege
from pgbr.postgres.dumpfiles.script.grants import OptionalGrants
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.privileges import is_large_object, optional_entries, privilege_statements

LARGE_OBJECTS_SKIPPED = (
    "The privileges of some large objects were not restored, because they name a role that the server lacks "
    "or were not granted by the owner."
)
# The dump may have changed any of these.
RESET_SESSION = """
SET client_encoding = 'UTF8'; SET client_min_messages = warning; RESET SESSION AUTHORIZATION; RESET ROLE
"""
# privilege_not_revoked, privilege_not_granted: the server only warns a role that does not own the object.
WITHOUT_EFFECT = ("01006", "01007")


class PrivilegeSteps:
    """The steps for one load of an archive, or of a script if `toc` is None.

    `skipped` holds the dump ids that pg_restore leaves out. `check` raises if the job should stop.
    """

    def __init__(
        self,
        toc: Toc | None,
        flags: RestoreFlags,
        mode: str,
        skipped: frozenset[int],
        check: Callable[[], None],
    ) -> None:
        self._toc, self._flags, self._skipped, self._check = toc, flags, skipped, check
        self._suspended: list[DefaultPrivilege] = []
        self._grants = OptionalGrants(restores_all=flags.restores_privileges)
        self._entries = optional_entries(toc, flags, mode) if toc and flags.restores_privileges else []
        if toc and skipped:
            objects = {entry.dump_id for entry in toc.entries if entry.kind != "ACL"} & skipped
            self._entries = [entry for entry in self._entries if objects.isdisjoint(entry.depends_on[:1])]

    @property
    def has_work(self) -> bool:
        """Whether a load by pg_restore leaves anything to run or to report."""
        return bool(self._entries) or any(self.warnings())

    @property
    def script_grants(self) -> OptionalGrants | None:
        """The filter for a script's own privilege statements, or None if they run like any other."""
        return None if self._toc or self._flags.requires_grantees else self._grants

    def before_load(self, session: Session, *, source_privileges: bool) -> None:
        """Suspend the target's default privileges, if the source's are restored in one transaction."""
        if source_privileges and _in_transaction(session):
            self._set_role(session)
            self._suspended = default_privileges.suspend(session, script=self._toc is None)

    def after_load(self, session: Session) -> None:
        """Resume the default privileges and run the archive's statements, in any open transaction."""
        if not (self._suspended or self._entries):
            return
        try:
            session.execute(RESET_SESSION)
            self._set_role(session)
            default_privileges.resume(session, self._suspended)
            self._run_entries(session)
        except psycopg.Error as error:
            self._check()
            raise JobFailed(f"The privileges could not be restored: {first_line(error)}.") from error

    def before(self, gate: Callable[[], None], session: Session) -> Callable[[], None]:
        """Return a callback for the end of a load that calls `after_load` and then `gate`."""

        def finish() -> None:
            self.after_load(session)
            gate()

        return finish

    def warnings(self) -> Iterator[str]:
        yield from self._grants.warnings(about_roles=self._flags.names_missing_grantees)
        entries = self._toc.entries if self._toc and self._skipped and self._flags.restores_privileges else ()
        if any(
            one.kind == "ACL" and one.dump_id in self._skipped and is_large_object(one) for one in entries
        ):
            yield LARGE_OBJECTS_SKIPPED

    def _run_entries(self, session: Session) -> None:
        # pg_dump has qualified all names since it records a search path, from version 10.3.
        qualified = self._toc is None or any(entry.kind == "SEARCHPATH" for entry in self._toc.entries)
        for entry in self._entries:
            self._check()
            if entry.schema and not qualified:
                session.execute(sql.SQL("SET search_path = {}").format(sql.Identifier(entry.schema)))
            for statement in filter(self._grants.accepts, privilege_statements(entry)):
                self._try(session, statement)

    def _try(self, session: Session, statement: bytes) -> None:
        def record(notice: psycopg.errors.Diagnostic) -> None:
            if notice.sqlstate in WITHOUT_EFFECT:
                self._grants.add_failure(statement, notice.message_primary or "")

        session.add_notice_handler(record)
        try:
            with session.transaction() if _in_transaction(session) else nullcontext():
                session.execute(statement)
        except psycopg.Error as error:
            self._grants.record(statement, error)
        finally:
            session.remove_notice_handler(record)

    def _set_role(self, session: Session) -> None:
        if self._flags.role:
            session.execute(sql.SQL("SET ROLE {}").format(sql.Identifier(self._flags.role)))


def _in_transaction(session: Session) -> bool:
    return session.info.transaction_status != psycopg.pq.TransactionStatus.IDLE
