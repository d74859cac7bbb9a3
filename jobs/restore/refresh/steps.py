"""Turn a restore in the mode "replace" into a refresh."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace

import psycopg

from jobs.restore.analyze import analyze_database, cancellable_session
from jobs.restore.loader import ArchiveLoader
from jobs.restore.processor import PreparedRestore
from jobs.restore.refresh import derived, foreign_servers, policies, publications, settings
from jobs.restore.refresh.access import Notes, TargetAccess
from jobs.restore.refresh.script import (
    TARGET_SETTING,
    TEMPORARY_NAME_ADVICE,
    expects_own_name,
    parse_script,
    script_warnings,
)
from jobs.restore.refresh.triggers import TriggerGuard
from jobs.risks.found import FoundRisk
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed, UserSqlFailed
from jobs.runtime.steps_left import note_unchecked
from jobs.target.create import owner_of
from jobs.target.settings_plan import SettingsPlan
from jobs.target.text_formats import set_for_session
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.database_settings import Settings
from pgbr.postgres.dumpfiles.archive.toc import STATISTICS_DATA, Toc
from pgbr.postgres.dumpfiles.script.errors import error_line, statement_head
from pgbr.postgres.dumpfiles.script.items import Statement
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import PRESETS
from pgbr.postgres.restore.scope import OMITTED_KINDS
from pgbr.util.text import format_names

EXTENSIONS = "SELECT extname::text, pg_get_userbyid(extowner)::text FROM pg_extension WHERE oid >= 16384"
EXTENSIONS_MOVED = "These extensions now belong to pgbr's role", "Use that role to update or drop them."
FORCED_TABLES = "SELECT oid FROM pg_class WHERE relforcerowsecurity AND row_security_active(oid)"
TABLE_NAMES = "SELECT oid::regclass::text FROM pg_class WHERE oid = ANY(%s::oid[])"
OTHER_LOGINS = """
SELECT rolname::text FROM pg_roles WHERE rolcanlogin AND NOT rolsuper AND rolname <> session_user
    AND has_database_privilege(oid, current_database(), 'CONNECT')
"""

# With row_security off, a policy that would hide rows from the SQL is an error instead.
BEGIN_SCRIPT = "SELECT set_config('row_security', 'off', false), set_config('search_path', %s, false)"
SET_SETTING = "SELECT set_config(%s, %s, false)"
# The SQLSTATEs of errors that correct SQL can meet too: connections, conflicts, resources, locks and crashes.
SERVER_TROUBLE = ("08", "40", "53", "55P03", "57", "58", "XX")


class RefreshFlags(RestoreFlags):
    """Options that also leave out the source's credentials and statistics, and what the target decides."""

    omitted_kinds = frozenset(
        {"USER MAPPING", "SUBSCRIPTION", "SUBSCRIPTION TABLE", *STATISTICS_DATA}
        | {"DEFAULT ACL", "POLICY", *OMITTED_KINDS["no_publications"]}
    )
    names_missing_grantees = False  # Most objects get the target's grants. `TargetAccess` names the others.
    may_enter_scrubbed_target = True


# The refresh runs ANALYZE itself, and the next refresh drops the previous database.
FLAGS = RefreshFlags.from_dict(
    {**PRESETS["managed"], "no_owner": True, "no_security_labels": False, "analyze": False, "keep_days": 0}
)


def as_refresh(prepared: PreparedRestore, sql: str, last_check: Callable[[], None]) -> PreparedRestore:
    """Add a refresh's steps to a restore with `FLAGS`. `last_check` can raise to prevent the swap."""
    loader = prepared.loader
    if loader.contents.toc is None:
        raise JobFailed("A backup in plain format cannot be used for a refresh. Use another format.")
    source, plan = prepared.destination_spec.settings.source.settings, SettingsPlan()
    steps = _Steps(loader, sql, last_check, derived.Autovacuum(), loader.contents.toc, source, plan)
    loader.before_rows = steps.pause_autovacuum if sql else None
    spec = replace(prepared.destination_spec, settings=plan, scrub=steps.scrub)
    return replace(prepared, destination_spec=spec)


@dataclass
class _Steps:
    loader: ArchiveLoader
    sql: str
    last_check: Callable[[], None]
    autovacuum: derived.Autovacuum
    toc: Toc
    source_settings: Settings
    settings_plan: SettingsPlan  # The restore applies it after `scrub` has filled it in.

    def pause_autovacuum(self, name: str) -> None:
        with self._session(name) as session:
            self.autovacuum.pause(session)

    def scrub(self, name: str) -> None:
        """Make the loaded temporary database `name` fit for the target's users."""
        loader, target = self.loader, self.loader.lock.name
        loader.phase = "scrubbing"
        notes: Notes = defaultdict(list)
        with self._session(target) as session:
            access = TargetAccess(session, owner_of(session, target), self.toc, notes)
            own_policies = policies.TargetPolicies(session, self.toc, access, notes)
            roles = own_policies.counterparts
            added, search_path = settings.fill_search_path(session, self.source_settings, roles, notes)
            self.settings_plan.source.settings.update(added)
        with self._session(name) as session:
            set_for_session(session, loader.plan.formats.settings)
            own_policies.create(session)
            with self._session(target) as old:
                foreign_servers.keep_options(old, session, self.sql)
        with self._session(name) as session:
            access.copy_defaults(session)
            access.apply(session)  # This comes first, so that the SQL's GRANT and REVOKE have the last word.
            if self.sql:
                self.autovacuum.pause(session)  # Some materialized views are created after the rows.
                with _without_forced_row_security(session):
                    triggers = TriggerGuard(session, self.sql)
                    triggers.pause()
                    run_script(loader, name, parse_script(self.sql), search_path)
                    triggers.resume_and_check()
                access.apply(session)
                derived.refresh_views(session)
                derived.delete_statistics(session)
                loader.warnings += _exposure_warnings(session)
            loader.phase = "analyzing"
            analyze_database(loader.lock, name, loader.plan.jobs, loader.control)
            if self.sql:
                with _without_forced_row_security(session):
                    derived.refuse_stale_statistics(session)
                self.autovacuum.resume(session)
            with self._session(target) as old:
                # A publication would have kept the SQL from updating tables without a key.
                if lost := list(publications.keep_publications(loader, old, session)):
                    loader.control.risks.add(FoundRisk("publication-lost", "\n".join(lost), count=len(lost)))
                _note_moved_extensions(old, session, notes)
                loader.warnings += foreign_servers.lost_mappings(old, session)
        for (title, advice), labels in notes.items():
            loader.warnings.append(f"{title}: {format_names(labels)}. {advice}")
        self.last_check()

    def _session(self, name: str) -> AbstractContextManager[Session]:
        check_running(self.loader)
        return cancellable_session(self.loader.lock, name, self.loader.control)


@contextmanager
def _without_forced_row_security(session: Session) -> Iterator[None]:
    """Let the tables' owner see all rows and statistics. After an error, the database is dropped anyway."""
    oids = [oid for (oid,) in session.execute(FORCED_TABLES)]

    def alter(action: str) -> None:
        for (name,) in session.execute(TABLE_NAMES, [oids]).fetchall():
            session.execute(f"ALTER TABLE {name} {action} ROW LEVEL SECURITY".encode())

    alter("NO FORCE")
    yield
    alter("FORCE")


def _note_moved_extensions(old: Session, new: Session, notes: Notes) -> None:
    owners = dict(old.execute(EXTENSIONS).fetchall())
    for name, owner in new.execute(EXTENSIONS):
        if owners.get(name, owner) != owner:  # PostgreSQL has no ALTER EXTENSION ... OWNER TO.
            notes[EXTENSIONS_MOVED].append(name)


def _exposure_warnings(session: Session) -> Iterator[str]:
    if roles := [name for (name,) in session.execute(OTHER_LOGINS)]:
        yield (
            f"These roles could connect before the refresh SQL had finished: {format_names(roles)}. The "
            f'application needs a role that is not a member of "{session.info.user}".'
        )


def run_script(loader: ArchiveLoader, name: str, script: Sequence[Statement], search_path: str) -> None:
    """Run the statements in the database `name` as psql would, and stop at the first error."""
    text = "\n".join(item.text.decode() for item in script)
    if expects_own_name(text, loader.lock.name):
        message = f'The refresh SQL seems to do its work only in a database named "{loader.lock.name}".'
        loader.control.risks.add(FoundRisk("scrub-skipped", message, remedy=TEMPORARY_NAME_ADVICE))
    else:
        note_unchecked(loader.warnings, script_warnings(text))
    with cancellable_session(loader.lock, name, loader.control) as session:
        session.execute(BEGIN_SCRIPT, [search_path])
        session.execute(SET_SETTING, [TARGET_SETTING, loader.lock.name])
        for item in script:
            check_running(loader)
            try:
                session.execute(item.text, prepare=False)
            except psycopg.Error as error:
                check_running(loader)
                # The error's detail is left out, because it quotes rows.
                message = (
                    f"The refresh SQL failed in line {error_line(error, item, 0)} "
                    f"({statement_head(item.text)}): {first_line(error).rstrip('.')}."
                )
                if name in message or script_warnings(item.text.decode()):
                    message += f" {TEMPORARY_NAME_ADVICE}"
                is_sql_wrong = error.sqlstate and not error.sqlstate.startswith(SERVER_TROUBLE)
                raise (UserSqlFailed if is_sql_wrong else JobFailed)(message) from None
        if session.info.transaction_status != psycopg.pq.TransactionStatus.IDLE:
            raise JobFailed("The refresh SQL left a transaction open. Add COMMIT.")


def check_running(loader: ArchiveLoader) -> None:
    """Raise if the job was stopped or has lost the target's lock."""
    loader.control.check()
    loader.lock.check()
