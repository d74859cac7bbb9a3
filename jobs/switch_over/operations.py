"""Point a database's entry at the server that it was migrated to or restored on.

Its name, schedules and history are kept.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import connection, transaction
from django.db.models import QuerySet
from django.db.models.functions import Now

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role, visible_to
from jobs.connections.conninfo import conninfo_for, parse_connection
from jobs.connections.metadata_database import REGISTRATION_ID
from jobs.databases.discovery import INHERITED_COLUMNS, registered_names
from jobs.databases.editing import DatabaseChange, require_full_access, unique_name
from jobs.databases.registration import interactive_session
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.migrate.enqueue import saved_target
from jobs.migrate.writes import SINCE_COPY, Baseline, Observer, Writes, address_of, compare
from jobs.models import Database, MigrationJob, PitrServer, RestoreJob
from jobs.models.history import Status
from jobs.pitr import moved_databases
from jobs.pitr.servers import server_for
from jobs.pitr.setup.connection_changes import collect_notes, delete_database, save_database
from jobs.restore.check import APPLICATION_NAME
from jobs.runtime.control import JobControl
from jobs.runtime.request_limits import inspection_limit, work_directory
from jobs.runtime.summaries import ACCESS_PREFIX, is_access_report, warnings_of
from jobs.switch_over.replacement import Move, move_of
from jobs.target.commit import CommitUnknown, confirmed_commit
from jobs.target.lock import find_database_oid
from jobs.target.undo_state import TargetJob
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.error_messages import got_no_answer
from pgbr.postgres.client.errors import LoginRefused, PgToolsError
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.privileges import describe_blockers
from pgbr.postgres.dump.scope import Scope, scope_of
from pgbr.postgres.introspect.server import system_identifier
from pgbr.util.text import format_utc, pluralize

EDIT_INSTEAD = "To use the target anyway, edit the database's URL."


class WritesNotAccepted(Conflict):
    """The target may lack writes to the source, and the user has not chosen to go without them."""

    def __init__(self, plan: SwitchOver) -> None:
        super().__init__(f"{plan.writes['message']} Nothing was switched.")
        self.advice = plan.advice


class RoleRefused(Conflict):
    """The entry's own role cannot be used on the new server."""


@dataclass(frozen=True)
class Login:
    """How an entry logs in after a restore. It keeps its role, unless `uses_target_role` is set.

    A remote user must enter `password` again, because the new server could ask for it in clear text.
    """

    password: str = field(default="", repr=False)
    may_reuse_password: bool = False
    uses_target_role: bool = False


@dataclass(frozen=True)
class SwitchOver:
    """What a switch does or did. `database` is the entry, and `target` its new connection.

    `advice` says how to keep the writes that may be lost. The fields that follow it apply after a restore.
    `is_complete` says that the old server is unreachable, and that pgbr has no newer data of it.
    `other_role` is the role that restored the database, unless that is the entry's own.
    """

    database: Database
    target: Conninfo
    writes: Writes
    effects: list[str]
    warnings: list[str]
    notes: Sequence[str] = ()  # On point-in-time recovery, after the switch.
    advice: str = "Stop the writes and migrate again"
    is_lost: bool = False  # The old server is unreachable.
    is_complete: bool = False
    other_role: str = ""
    needs_password: bool = False

    @property
    def may_lose_writes(self) -> bool:
        return self.writes["state"] != "unchanged" and not self.is_complete

    @property
    def description(self) -> str:
        return " ".join([self.writes["message"], *self.effects, *self.warnings])

    @property
    def result(self) -> str:
        return f"{self.database.name} now points to {address_of(self.target)}."

    def as_dict(self) -> dict[str, Any]:
        return {
            "database": self.database.name,
            "url": self.target.masked(),
            "source_writes": self.writes,
            "effects": self.effects,
            "warnings": [*self.warnings, *self.notes],
        }


def obstacle(row: MigrationJob) -> str:
    """Return why a migration's record rules out a switch, or "". No server is contacted."""
    if row.status != Status.COMPLETED:
        return "The migration has not completed."
    if row.switched_at:
        return "The database was already switched over."
    if row.undone_at or row.changing or row.dropped_at:
        return "The migration was undone, or its copy was dropped."
    if row.source_database_id is None:
        return "The source is not a database in pgbr. Add the target as a new database."
    if not row.source_writes or not row.baseline:
        return f"The migration did not record the state of its source. {EDIT_INSTEAD}"
    return _source_obstacle(row, row.source_database_id)


def _source_obstacle(row: TargetJob, source_id: UUID) -> str:
    if source_id == REGISTRATION_ID:
        return "The source is pgbr's metadata database, whose address is set by DATABASE_URL."
    if partial := next((scope for scope in _scopes(row) if not scope.is_full), None):
        return f"The {row.kind.label} copied only part of the database: {partial.description}. {EDIT_INSTEAD}"
    return ""


def check_switch_over(job_id: UUID, *, by: User, login: Login | None = None) -> SwitchOver:
    """Verify the target and look at the source again, and return what a switch would do.

    An unreachable source only makes the writes unknown. Raise `ServiceError`, `PgToolsError` or
    `CannotDecrypt`.
    """
    row = _find(job_id, by)
    if isinstance(row, RestoreJob):
        return _check_restore(_move(row, by), login or Login(), by)
    database, target, baseline = _endpoints(row)
    with inspection_limit.acquire(by), work_directory("check") as folder:
        with interactive_session(target) as session:
            found = system_identifier(session), find_database_oid(session, row.target_name)
            blockers = describe_blockers(session, DumpFlags())
        if found != (baseline["target_identifier"], row.landed_oid or baseline["target_oid"]):
            raise Conflict(f"{address_of(target)} was replaced after this migration. {EDIT_INSTEAD}")
        role = row.flags.get("dump", {}).get("role", "")
        now = Observer(conninfo_for(database), role, folder, APPLICATION_NAME, JobControl()).observe()
    writes = compare(baseline["state"], now, SINCE_COPY)
    if row.source_writes and row.source_changed and writes["state"] != "written":
        writes = row.source_writes
    warnings = list(_warnings(row, database, target, blockers))
    return SwitchOver(database, target, writes, list(_effects(database, target)), warnings)


def _check_restore(move: Move, login: Login, by: User) -> SwitchOver:
    row, old = move.job, conninfo_for(move.source)
    restorer = conninfo_for(move.target).replace_database(row.target_name)
    target, needs_password = restorer, False
    if old.user != restorer.user and not login.uses_target_role:
        password = login.password or (old.password if login.may_reuse_password else "")
        target = _with_login(restorer, old, password, move.source.user)
        needs_password = bool(old.password) and not password
    with inspection_limit.acquire(by):
        with interactive_session(restorer) as session:
            server = f"{restorer.host_label} {system_identifier(session)}"
            oid = find_database_oid(session, row.target_name)
        if row.landed_server not in (None, server) or row.landed_oid not in (None, oid):
            raise Conflict(f"{address_of(target)} was replaced after this {row.kind.label}. {EDIT_INSTEAD}")
        blockers = "" if needs_password else _log_in(target)
        is_lost = _is_unreachable(old)
    is_complete = is_lost and not move.has_newer_data()
    effects = list(_effects(move.source, target, is_lost=is_lost))
    if move.leaves_target_unused():
        effects.insert(
            -1, f"The entry {move.target.name}, which was added for the {row.kind.label}, is removed."
        )
    return SwitchOver(
        move.source,
        target,
        _writes_after(move, is_lost=is_lost, is_complete=is_complete),
        effects,
        list(_warnings(row, move.source, target, blockers)),
        advice="Restore the newer data" if is_lost else "Stop the writes and migrate instead",
        is_complete=is_complete,
        is_lost=is_lost,
        other_role="" if old.user == restorer.user else restorer.user,
        needs_password=needs_password,
    )


def _with_login(server: Conninfo, own: Conninfo, password: str, owner: User) -> Conninfo:
    """Return a server's connection with the role and certificate of `own`. Raise `InvalidConninfo`."""
    login = replace(server, user=own.user, password=password, cert_pem=own.cert_pem, key_pem=own.key_pem)
    return parse_connection(owner=owner, **_connection_settings(login))


def _log_in(target: Conninfo) -> str:
    """Return what keeps a role from backing up the whole database, or "". Raise `RoleRefused`."""
    try:
        with interactive_session(target) as session:
            return describe_blockers(session, DumpFlags())
    except LoginRefused as error:
        raise RoleRefused(f"{error} A restore cannot always create a role or set its password.") from error


def _is_unreachable(old: Conninfo) -> bool:
    """Return whether no server answers at the old address. One that refuses the login is running."""
    try:
        with interactive_session(old):
            return False
    except PgToolsError as error:
        return got_no_answer(error)


def _writes_after(move: Move, *, is_lost: bool, is_complete: bool) -> Writes:
    """Describe the writes that a restored database may lack. No earlier state was recorded to compare."""
    if not is_lost:
        state = "The old server still answers."
    elif is_complete:
        state = "The old server is unreachable. Make sure that it stays off."
    else:
        state = "The old server is unreachable, but pgbr has stored newer data of it."
    moment = format_utc(move.until, seconds=True) if move.until else "the restored state"
    message = f"{state} Anything that was written there after {moment} is not in the restored database."
    return Writes(state="unknown", tables=[], message=message)


def switch_over(
    job_id: UUID, *, by: User, ignore_writes: bool = False, login: Login | None = None
) -> SwitchOver:
    """Repeat the check, and give the source's entry its new connection.

    Raise like `check_switch_over`, or `WritesNotAccepted`.
    """
    plan = check_switch_over(job_id, by=by, login=login)
    if plan.may_lose_writes and not ignore_writes:
        raise WritesNotAccepted(plan)
    if plan.needs_password:
        raise RoleRefused(
            f'The stored password of "{plan.target.user}" is not sent to another server. Enter it again.'
        )
    with collect_notes() as notes, _confirmed_transaction(plan.database):
        database = _apply(job_id, plan, by)
    # A database that left a server already has a note about that.
    if may_enable_pitr(database, by) and not moved_databases.server_left_by(database):
        name = shlex.quote(database.name)
        notes.append(
            f"The new server has no point-in-time recovery. Enable it with `{command('pitr enable')} {name}`."
        )
    return replace(plan, database=database, notes=notes)


@contextmanager
def _confirmed_transaction(database: Database) -> Iterator[None]:
    """Run the block in a transaction of the metadata database, even if the reply to its COMMIT is lost."""
    doubt = f"Check the URL of {database.name} to see whether it was switched."
    try:
        with ExitStack() as after_commit, transaction.atomic():
            yield
            session = connection.connection
            hooks = [registered[1] for registered in connection.run_on_commit]
            after_commit.enter_context(confirmed_commit(session, _reconnect, JobControl(), doubt, None))
    except CommitUnknown as unknown:
        raise ServiceError(str(unknown)) from unknown
    if session.closed:  # Django has discarded them.
        for hook in hooks:
            hook()


def _reconnect() -> Session:
    session: Session = connection.get_new_connection(connection.get_connection_params())
    session.autocommit = True
    return session


def may_enable_pitr(database: Database, by: User) -> bool:
    """Return whether the database's server lacks point-in-time recovery, and the user may enable it."""
    return by.is_superuser and not ((server := server_for(database)) and server.enabled)


def _apply(job_id: UUID, plan: SwitchOver, by: User) -> Database:
    """Lock the entry and the job, check that they still fit together, and save the switch."""
    rows = type(_find(job_id, by)).objects.filter(pk=job_id)
    Database.objects.select_for_update(no_key=True).filter(pk=plan.database.pk).first()
    rows.select_for_update(no_key=True).only("pk").first()
    row, unused = _find(job_id, by), None
    if isinstance(row, MigrationJob):
        database, target, _ = _endpoints(row)
    else:
        move = _move(row, by)
        database, target = move.source, plan.target
        if (database, database.sealed_url) != (plan.database, plan.database.sealed_url):
            raise Conflict(f"The URL of {plan.database.name} was changed meanwhile. Nothing was switched.")
        if move.leaves_target_unused():
            unused = move.target
    if not plan.is_lost:
        _keep_streaming(database, target, by)
    save_database(DatabaseChange(database, _connection_settings(target), by=by))
    # Without its server, the job can no longer drop the database as a copy.
    rows.update(switched_at=Now(), landed_server=None)
    record_action(by, "switch over", row, target=row.target_name, writes=plan.writes["state"])
    if unused:
        delete_database(unused, by=by)
    return database


def _find(job_id: UUID, by: User) -> TargetJob:
    require_role(by, Role.ADMIN)
    row: TargetJob | None = visible_to(by, MigrationJob.objects.filter(pk=job_id)).first()
    row = row or visible_to(by, RestoreJob.objects.filter(pk=job_id)).first()
    if row is None:
        raise NotFound(f"Migration or restore {job_id} was not found.")
    require_full_access(by)
    return row


def _move(row: RestoreJob, by: User) -> Move:
    """Return the move that a restore or recovery began, unless its record rules out a switch."""
    if row.switched_at:
        raise Conflict("The database was already switched over.")
    move = move_of(row, by)
    if move is None:
        raise Conflict(
            "Switching over needs a completed restore or recovery of one of your databases on another "
            f"server, which was not undone. {EDIT_INSTEAD}"
        )
    if reason := _source_obstacle(row, move.source.pk):
        raise Conflict(reason)
    return move


def _endpoints(row: MigrationJob) -> tuple[Database, Conninfo, Baseline]:
    """Return the source's entry, its new connection and the baseline, unless they no longer fit together."""
    database = row.source_database
    if (reason := obstacle(row)) or database is None or row.baseline is None:
        raise Conflict(reason)
    if any(each and each.user_id != row.user_id for each in (database, row.target_database)):
        raise Conflict(f"The source or the target now has another owner. {EDIT_INSTEAD}")
    target = saved_target(row)
    for side, conninfo in (("source", conninfo_for(database)), ("target", target)):
        if address_of(conninfo) != row.baseline[side]:
            raise Conflict(f"The {side}'s URL no longer leads to {row.baseline[side]}. {EDIT_INSTEAD}")
    return database, target, row.baseline


def _scopes(row: TargetJob) -> list[Scope]:
    if isinstance(row, RestoreJob):
        return [row.backup.scope if row.backup else Scope(), scope_of(row.flags)]
    flags = row.flags if isinstance(row.flags, dict) else {}
    return [scope_of(flags.get(side)) for side in ("dump", "restore")]


def _connection_settings(target: Conninfo) -> dict[str, str]:
    """Return every connection setting, so that none of the old server's remains."""
    return {
        "url": target.url(),
        "sslmode": target.options.get("sslmode", ""),
        "ca_certificate": target.ca_pem,
        "client_certificate": target.cert_pem,
        "client_key": target.key_pem,
        "ssh": str(target.ssh.address) if target.ssh else "",
        "ssh_key": target.ssh.private_key if target.ssh else "",
        "ssh_host_key": target.ssh.host_key if target.ssh else "",
    }


def _streamed_through(database: Database, target: Conninfo) -> QuerySet[PitrServer]:
    """Return the servers whose WAL streaming would lose its connection."""
    servers = PitrServer.objects.filter(database=database, enabled=True)
    return servers.none() if conninfo_for(database).server == target.server else servers


def _old_name(database: Database) -> str:
    taken = Database.objects.filter(user_id=database.user_id).values_list("name", flat=True)
    return unique_name(f"{database.name}-old", set(taken))


def _keep_streaming(database: Database, target: Conninfo, by: User) -> None:
    """Give the old server a copy of the entry to stream through. Another entry's role may not replicate."""
    for server in _streamed_through(database, target).select_for_update(no_key=True):
        columns = {name: getattr(database, name) for name in (*INHERITED_COLUMNS, "sealed_url", "user_id")}
        server.database = old = Database.objects.create(name=_old_name(database), target_only=True, **columns)
        server.save(update_fields=["database"])
        record_action(by, "add", old)
        if server.name == database.name:  # A recovery by that name must find the new server.
            moved_databases.rename_after(server, old, by)


def _effects(database: Database, target: Conninfo, *, is_lost: bool = False) -> Iterator[str]:
    yield (
        f"The entry {database.name} changes from {address_of(conninfo_for(database))} to "
        f'{address_of(target)}. It connects as "{target.user}", with the TLS and SSH settings of the target.'
    )
    yield "Its schedules, backups and history are kept."
    if database.watch:
        yield "Its auto-discovery scans the new server."
    is_streamed = _streamed_through(database, target).exists()
    if is_streamed and is_lost:
        yield "The old server's recovery windows are kept. You can then enable recovery for the new one."
    elif is_streamed:
        yield (
            "The old server keeps its recovery windows and WAL streaming, through a new entry named "
            f"{_old_name(database)}."
        )
    yield "Neither database is changed. Point your application at the new one yourself."


def _warnings(row: TargetJob, database: Database, target: Conninfo, blockers: str) -> Iterator[str]:
    if row.failed_statements:
        yield f"{pluralize(row.failed_statements, 'statement')} failed, so the target may be incomplete."
    reports = [warning for warning in warnings_of(row) if is_access_report(warning)]
    if reports:
        yield f"{ACCESS_PREFIX}it ran during the {row.kind.label}, and does not show your later fixes."
        yield from reports
    omissions: list[str] = []
    for scope in _scopes(row):
        omissions.extend(scope.omissions)
    if omissions:
        yield f"The {row.kind.label} left out: {'; '.join(omissions)}."
    if database.managed_by:
        yield (
            f"{database.name} is managed by the configuration file {database.managed_by}. Change its "
            "connection there too, or applying that file will point it at the old server again."
        )
    other = registered_names(database.user, target).get(target.dbname)
    carrier = row.database if isinstance(row, RestoreJob) else None
    if other and not (carrier and carrier.added_for_restore and carrier.name == other):
        yield (
            f"The entry {other} also points to the new database, and schedules that back it up or refresh it "
            "keep running. Remove it from pgbr unless you need both."
        )
    if blockers:
        yield f'Backups of the whole database as "{target.user}" will fail. {blockers}'
