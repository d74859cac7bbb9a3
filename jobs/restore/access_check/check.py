"""Run the access check as part of a restore, migration, recovery or refresh."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

import psycopg

from jobs.restore.access_check.compare import Comparison, resolve_roles
from jobs.restore.access_check.live import OWN_ROLES, add_database, read_access, read_privileges, read_roles
from jobs.restore.access_check.model import PUBLIC_SCHEMA, DatabaseAccess
from jobs.restore.access_check.recorded import (
    CLOSED_PUBLIC_SCHEMA_SINCE,
    RecordedAccess,
    narrow_public_schema,
)
from jobs.restore.access_check.report import access_warnings
from jobs.restore.access_check.risks import GAINED, LOST, as_damage, changed_access, wrong_access
from jobs.restore.analyze import cancellable_session
from jobs.restore.loader import ArchiveLoader
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.runtime.summaries import ACCESS_PREFIX
from jobs.target.destination import DestinationSpec
from jobs.target.settings_plan import SettingsPlan
from pgbr.postgres.client.errors import PgToolsError, QueryFailed
from pgbr.postgres.client.server_errors import ErrorFacts
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.archive.toc import major_of
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.saved_roles import SavedRoles, parse_roles
from pgbr.storage.base import StoreError

DID_NOT_FINISH = f"{ACCESS_PREFIX}it did not finish, so test the application's login."
ONLY_TARGET_LOGINS = (
    f"{ACCESS_PREFIX}it covers only this server's logins, because the source's are unreadable."
)

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class SourceAccess:
    """The source's saved roles and database settings, and whether it was dumped without privileges.

    `usual_warnings` are those of the target's previous refresh. Differences that it had too are no risk.
    """

    globals_sql: Callable[[], bytes] | None = None
    omits_privileges: bool = False
    settings: SettingsPlan = field(default_factory=SettingsPlan)
    usual_warnings: Sequence[str] = ()


class AccessCheck:
    """The check of one load. Call `before_load`, `after_load` and `compare`, in this order."""

    def __init__(self, loader: ArchiveLoader, spec: DestinationSpec, source: SourceAccess) -> None:
        self._loader, self._spec, self._source = loader, spec, source
        self._is_needed = spec.inspect is None and loader.flags.restores_definitions
        self._is_refresh = spec.scrub is not None
        self._recorded = RecordedAccess()
        self._before, self._after = DatabaseAccess(), DatabaseAccess()
        self._error = ""
        self._lacks_policies = False  # Only the target's privileges could be read.
        self._gaps: list[str] = []  # the warnings about what the check could not read

    def before_load(self) -> None:
        if not self._is_needed:
            return
        if self._loader.contents.toc is None:
            self._loader.rewrite = self._recorded.read_statement
        if not self._spec.via_swap:
            self._read_target()

    def after_load(self, restored: str) -> None:
        """Read the database `restored`, before it gets settings that may keep new sessions out."""
        if not self._is_needed:
            return
        if self._spec.via_swap and self._spec.mode != "new":
            self._read_target()
        with self._recording_errors():
            with cancellable_session(self._loader.lock, restored, self._loader.control) as session:
                self._after = read_access(session)
            self._after.adopt_spelling(self._before)
        if self._lacks_policies:  # Assume that they are unchanged, so that the privileges are still compared.
            for policies in self._after.policies.values():
                for policy in policies.values():
                    self._before.add_policy(policy)

    def limit_to(self, replaced: Collection[RelationKey]) -> None:
        """Leave out the target's tables that a table restore does not replace.

        They only get back the policies that were dropped together with a restored table.
        """
        for name in self._before.tables & self._after.tables:
            if (name.schema, name.item) not in replaced:
                self._before.objects[name] = self._after.objects[name]
                self._before.policies[name] = self._after.policies.get(name, {})

    def compare(self, restored: str) -> list[str]:
        """Record the job's risks, and return the warnings for a job that continues."""
        if not self._is_needed:
            return []
        if not self._error:
            with self._recording_errors():
                return self._compare(restored)
        return [f"{DID_NOT_FINISH} {self._error}"]

    def grant_for_view(self, refresh: ErrorFacts) -> str:
        """Return the GRANT for a materialized view that the load could not refresh, or ""."""
        if self._loader.contents.toc is not None:
            self._recorded.read_archive(self._loader.contents.toc)
        return self._recorded.grant_for_view(refresh) if self._loader.flags.restores_owners else ""

    def _compare(self, restored: str) -> list[str]:
        lock, flags = self._loader.lock, self._loader.flags
        # A refreshed database gets the target's owner and grants only in the swap.
        add_database(lock.any_session, self._after, lock.name if self._is_refresh else restored)
        roles = read_roles(lock.any_session)
        ((login, user),) = lock.any_session.execute(OWN_ROLES)
        source_roles = self._read_source_roles() or roles
        comparison = Comparison(
            self._after,
            self._before,
            self._read_source(),
            resolve_roles(roles),
            resolve_roles(source_roles),
            own_roles={login, user, flags.role},
            is_refresh=self._is_refresh,
        )
        self._loader.control.risks.discard(GAINED, LOST)  # They were only predicted.
        if self._is_refresh:  # Its options are not the user's choice.
            flags = RestoreFlags()
        elif self._source.omits_privileges:
            flags = replace(flags, no_privileges=True)
        warnings = list(access_warnings(comparison, flags, lock.name, login))
        if not set(warnings).issubset(self._source.usual_warnings):
            self._record_risks(comparison, flags)
        if self._is_refresh and any(risk.stops for risk in self._loader.control.risks.found.values()):
            self._loader.warnings[:0] = warnings  # The advice of a stopped refresh needs their statements.
        return [*warnings, *self._gaps]

    def _record_risks(self, comparison: Comparison, flags: RestoreFlags) -> None:
        risks = self._loader.control.risks
        name = self._loader.lock.name
        damage = wrong_access(comparison, flags, name)
        for risk in changed_access(comparison, name):
            if self._spec.via_swap or risk.name in risks.accepted:
                risks.add(risk)
            else:  # The load is committed, so it is too late to stop.
                damage.append(risk)
        risks.add(*as_damage(damage))

    def _read_target(self) -> None:
        lock = self._loader.lock
        control = self._loader.control
        with self._recording_errors(), cancellable_session(lock, lock.name, control) as session:
            try:
                self._before = read_access(session)
            except QueryFailed as error:
                control.check()
                self._before = read_privileges(session)
                self._lacks_policies = True
                self._gaps.append(f"{DID_NOT_FINISH} {first_line(error)}")
            add_database(lock.any_session, self._before, lock.name)

    def _read_source(self) -> DatabaseAccess:
        contents, settings = self._loader.contents, self._source.settings
        if contents.toc is not None:
            self._recorded.read_archive(contents.toc)
        major = major_of(contents.client_version)
        if major and settings.known:  # The schema's rules depend on the database's owner.
            self._recorded.assume_public_schema(major)
        source = self._recorded.of_objects_in(self._after)
        if contents.server_major and contents.server_major < CLOSED_PUBLIC_SCHEMA_SINCE:
            narrow_public_schema(source, self._after)
        if settings.known:
            source.add_database(settings.source)
        else:
            source.objects.pop(PUBLIC_SCHEMA, None)
        return source

    def _read_source_roles(self) -> SavedRoles | None:
        """Return the source's roles, or None if they were not saved or cannot be read."""
        if self._source.globals_sql is None:
            return None
        try:
            saved = parse_roles(self._source.globals_sql())
        except (JobFailed, PgToolsError, StoreError) as error:
            self._gaps.append(f"{ONLY_TARGET_LOGINS} {first_line(error)}")
            return None
        return saved if saved.roles else None

    @contextmanager
    def _recording_errors(self) -> Iterator[None]:
        """Turn any error into a warning. If the job was stopped, its next step notices that."""
        try:
            yield
        except Exception as error:
            is_expected = isinstance(error, PgToolsError | psycopg.OperationalError)
            log.warning("the access check failed", exc_info=not is_expected)
            self._error = first_line(error) or type(error).__name__
