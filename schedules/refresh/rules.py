"""What a schedule may refresh. The rules apply when it is saved, and again at every run."""

from __future__ import annotations

import shlex
from contextlib import suppress
from typing import Any, NamedTuple

from django.contrib.auth.models import User

from jobs.access.roles import Role, is_database_limited, require_all_databases, require_role, visible_to
from jobs.connections.conninfo import conninfo_for, server_facts
from jobs.databases.lookup import find_database
from jobs.errors import InvalidValue, ServiceError, as_invalid_value
from jobs.models import Database
from jobs.restore.refresh.script import clean_script, script_warnings
from jobs.target.protection import protected_by_address
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.postgres.dump.scope import DATA_ONLY, scope_of
from pgbr.postgres.dumpfiles.script.errors import ScriptError
from schedules import encryption
from schedules.models import Schedule
from schedules.spec import Plan

NO_KEY = (
    "The backups are encrypted, and pgbr stores no key that decrypts them, so they cannot be used for a "
    "refresh. Store a private key on the storage's page."
)
EDIT = "Edit the schedule to select another target, or none."


class Confirmation(NamedTuple):
    """A clause about what a change will do, and the name that the user must repeat."""

    consequence: str
    name: str


def find_target(source: Database, name: str, by: User) -> Database:
    """Return the database called `name`, preferring that of the source's owner. Raises `NotFound`."""
    same_owner = Database.objects.filter(user_id=source.user_id, name=name)
    return visible_to(by, same_owner).first() or find_database(by, name)


def validate_refresh(
    plan: Plan, source: Database, saved: Schedule | None, is_confirmed: bool
) -> dict[str, Any]:
    """Return the refresh columns of a schedule. Raises `InvalidValue`.

    An unchanged target is accepted, so that its problems do not block other changes, such as disabling.
    Unless `is_confirmed` is set, the stored address stays, even if the target was deleted and added again.
    """
    with as_invalid_value("refresh_sql", ScriptError):
        script = clean_script(plan.refresh_sql)
    target, address = plan.refresh_target, ""
    if target is not None:
        try:
            _, address = _check_target(source, target)
        except ServiceError as error:
            if saved is None or saved.refresh_target_id != target.pk:
                raise InvalidValue("refresh", str(error)) from error
            address = saved.refresh_address
        may_be_same_target = saved is not None and saved.refresh_target_id in (target.pk, None)
        if saved and saved.refresh_address and may_be_same_target and not is_confirmed:
            address = saved.refresh_address
        if plan.flags.get("format") == "plain" or scope_of(plan.flags).kind == DATA_ONLY:
            message = "A refresh needs backups that have the table definitions and are not in plain format."
            raise InvalidValue("refresh", message)
    return {"refresh_target": target, "refresh_sql": script, "refresh_address": address}


def require_visible_target(target: Database | None, by: User) -> None:
    """Refuse a token whose database limit excludes a schedule's target."""
    if target and is_database_limited(by) and not visible_to(by, Database.objects.filter(pk=target.pk)):
        require_all_databases(by, "change or run a schedule that refreshes another database")


def require_refreshable(schedule: Schedule) -> Conninfo:
    """Return the target's connection settings. Raises `ServiceError` if it may not be refreshed now."""
    if (target := schedule.refresh_target) is None:
        removed = f"The refresh target was removed from pgbr. {EDIT}"
        raise ServiceError(removed if schedule.refresh_address else "The schedule no longer has a target.")
    require_role(schedule.user, Role.OPERATOR)
    conninfo, address = _check_target(schedule.database, target)
    # Up to 1.5.0, most addresses were confirmed without a pooler's user name.
    if schedule.refresh_address not in (address, address.removeprefix(f"{conninfo.user}@")):
        name, target_name = shlex.quote(schedule.name), shlex.quote(target.name)
        raise ServiceError(
            f"The URL of {target.name!r} no longer leads to {schedule.refresh_address}. To refresh {address} "
            f"instead, run `{command('schedule edit')} {name} --refresh {target_name}`."
        )
    return conninfo


def blocker(schedule: Schedule) -> str:
    """Return why the schedule's next refresh cannot start, or "". No server is contacted."""
    if not schedule.refresh_address:
        return ""
    try:
        require_refreshable(schedule)
    except ServiceError as error:
        return str(error)
    return NO_KEY if encryption.lacks_stored_key(schedule) else ""


def warnings(schedule: Schedule) -> list[str]:
    """Return what a user should know about the refresh of a schedule that was just saved."""
    if (target := schedule.refresh_target) is None:
        return ["The refresh SQL is not used, because there is no target."] if schedule.refresh_sql else []
    if reason := blocker(schedule):
        return [reason]
    found = [f"There is no refresh SQL, so {target.name!r} gets the source's rows unchanged."]
    if schedule.refresh_sql:
        found = [
            f'The role "{conninfo_for(target).user}" and PostgreSQL superusers can read the rows before the '
            f"refresh SQL has run, so the application of {target.name!r} needs another role."
        ]
    if not schedule.scope.is_full:
        found.append(f"The backups are partial, so {target.name!r} loses everything that they omit.")
    return found + script_warnings(schedule.refresh_sql)


def confirmation(before: Schedule | None, saved: Schedule) -> Confirmation | None:
    """Return what the user must confirm about a change: a new target or address, or the end of scrubbing."""
    if (target := saved.refresh_target) is None:
        return None
    is_same = before is not None and before.refresh_address == saved.refresh_address
    if before and is_same and (saved.refresh_sql or not before.refresh_sql):
        return None
    consequence = (
        f"Each new backup of {saved.database.name!r} will replace {target.name!r} ({saved.refresh_address})"
    )
    return Confirmation(consequence + ("" if saved.refresh_sql else ", without scrubbing"), target.name)


def shares_address(source: Conninfo, target: Conninfo) -> bool:
    return source.dbname == target.dbname and bool(source.server & target.server)


def _check_target(source: Database, target: Database) -> tuple[Conninfo, str]:
    """Return the target's connection settings, and the address that the user confirms."""
    if target.user_id != source.user_id:
        raise ServiceError(f"The refresh target belongs to another user or team than {source.name!r}. {EDIT}")
    try:
        conninfo = conninfo_for(target)
    except (CannotDecrypt, InvalidConninfo) as error:
        raise ServiceError(str(error)) from error
    address = f"{conninfo.host_label}/{conninfo.dbname}"
    # A pooler such as Supabase's chooses the server by a user name such as "postgres.project".
    is_routed_by_user = "." in conninfo.user
    with suppress(CannotDecrypt, InvalidConninfo):  # The worker also compares their identities.
        own = conninfo_for(source)
        if shares_address(own, conninfo):
            if own.user == conninfo.user:
                raise ServiceError(f"{target.name!r} is the schedule's source, so it cannot be refreshed.")
            _require_different_servers(source, target)
            is_routed_by_user = True
    if protected_by_address(conninfo, conninfo.dbname):
        raise ServiceError(f"{target.name!r} is protected, so it cannot be refreshed.")
    return conninfo, f"{conninfo.user}@{address}" if is_routed_by_user else address


def _require_different_servers(source: Database, target: Database) -> None:
    """Refuse unless the last connections to the two databases found different system identifiers."""
    ours = server_facts(source).get("system_identifier")
    theirs = server_facts(target).get("system_identifier")
    if not ours or not theirs or ours == theirs:
        raise ServiceError(
            f"{target.name!r} is the schedule's source, or appears to be. If a pooler routes them "
            "to different servers, test the connection of both and try again. Each role must be allowed to "
            "call pg_control_system(), and the servers must have different system identifiers."
        )
