"""Transfer of some databases, or everything an account owns, to another account in one transaction.

A database is transferred with its schedules, its backups, the restores and migrations into it, and its jobs.
That includes queued and running jobs: the worker continues, and later events go to the new owner. Secrets
stay encrypted as they are.

A storage is transferred if the old owner no longer needs it. Otherwise the new owner gets a separate storage
entry for the same location.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import QuerySet

from dashboard.accounts.transfer_scope import TransferScope
from jobs import kinds
from jobs.access.audit import record_event
from jobs.access.destructive import Effect, report
from jobs.access.roles import (
    Role,
    has_role,
    is_team_account,
    owner_phrase,
    person_of,
    require_all_databases,
    require_role,
    role_in,
    token_of,
)
from jobs.access.secrets import encrypt
from jobs.catalog.storages import stored_private_keys
from jobs.connections.conninfo import conninfo_for
from jobs.errors import Forbidden, ServiceError
from jobs.models import BackupCopy, Database, NotificationTarget, PitrServer, QueuedJob, Storage, UsageSample
from jobs.models.api import ApiToken, IdempotencyKey
from jobs.models.queue import IN_QUEUE
from jobs.models.team import ACCOUNT_PREFIX
from jobs.pitr.servers import servers_depending_on
from jobs.queue import notify
from jobs.queue.admission import forget_needs
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.text import format_names, join_names, pluralize
from schedules.models import ScheduleStorage

NO_INTERRUPTION_NOTE = "Schedules and running jobs continue, and no backup files are changed."
MAX_LOGGED_NAMES = 50
MAX_NAME_CHARS = 100
LOCATION_FIELDS = (
    "kind", "folder", "endpoint", "region", "bucket", "prefix", "access_key_id", "force_path_style",
    "instance_credentials", "storage_class", "kms_key_id", "extend_locks", "ssh", "ssh_host_key",
)  # fmt: skip


@dataclass
class TransferChanges:
    """The actual or previewed changes of an ownership transfer.

    - `counts`: the number of objects of each kind.
    - `renamed`: (kind, old name, new name) for each name that changes.
    - `shared`: storages that get a second entry.
    - `unwatched`: auto-discovery connections that lose their template schedule.
    """

    counts: dict[str, int] = field(default_factory=dict)
    renamed: list[tuple[str, str, str]] = field(default_factory=list)
    shared: list[str] = field(default_factory=list)
    unwatched: list[str] = field(default_factory=list)


class TransferBlocked(ServiceError):
    """The ownership transfer is blocked, and nothing was changed."""


@transaction.atomic
def transfer_ownership(scope: TransferScope, new: User, *, by: User) -> TransferChanges:
    """Transfer the objects in `scope` to the user `new`, and record it in both users' activity.

    Raises `Forbidden` or `TransferBlocked`.
    """
    require_permission(scope, new, by)
    users = User.objects.select_for_update(no_key=True).filter(pk__in=[scope.old.pk, new.pk])
    if len(users.order_by("pk")) != 2:
        raise TransferBlocked("The current and new owner must be two different, existing users.")
    if blocked := transfer_blockers(scope, new):
        raise TransferBlocked(" ".join(blocked))
    databases = list(scope.databases().order_by("name"))
    changes = apply_changes(scope, new)
    _record_transfer(scope, new, by, databases, changes)
    return changes


def require_permission(scope: TransferScope, new: User, by: User) -> None:
    """Raise `Forbidden` unless `by` is a superuser, or moves databases between accounts they administer."""
    if by.is_superuser and by.is_active:
        return
    if scope.is_everything or not (is_team_account(scope.old) or is_team_account(new)):
        raise Forbidden("Only a superuser can transfer ownership.")
    if token_of(by) is not None:
        if is_team_account(by):
            raise Forbidden("A team's token cannot move databases. Use the dashboard or a command.")
        require_role(by, Role.ADMIN)
        require_all_databases(by, "move a database")
    person = person_of(by)
    for account in (scope.old, new):
        if not administers(person, account):
            place = "the team" if is_team_account(account) else "the personal account of"
            raise Forbidden(
                f"Moving a database requires the Admin role on both sides, but {person.get_username()} does "
                f"not have it in {place} {account_name(account)}."
            )


def administers(person: User, account: User) -> bool:
    """Return whether a person has the Admin role in an account: their own, or a team's."""
    if is_team_account(account):
        return person.is_active and role_in(person, account.team) == Role.ADMIN
    return (account.pk == person.pk or person.is_superuser) and has_role(person, Role.ADMIN)


def account_name(account: User) -> str:
    """Return a person's username, or the name of the team that has this account."""
    return account.get_username().removeprefix(ACCOUNT_PREFIX)


def owns_anything(user: User) -> bool:
    scope = TransferScope(user)
    rows = (
        scope.databases(), scope.schedules(), scope.backups(), scope.restores(), scope.migrations(),
        scope.uploads(), scope.jobs(), scope.pitr_servers(), scope.expired_runs(),
    )  # fmt: skip
    return any(each.exists() for each in rows) or bool(scope.exclusive_storages())


def transfer_blockers(scope: TransferScope, new: User) -> list[str]:
    """Return one sentence for each reason why the objects cannot be transferred to the user `new`."""
    found = []
    if new.pk == scope.old.pk:
        found.append(f"{owner_phrase(new, capital=True)} is already the owner.")
    if not new.is_active:
        found.append(f"The user {new.get_username()} is not active.")
    if not new.is_superuser:
        found += _superuser_blockers(scope)
    for job in scope.blocking_jobs():
        found.append(
            f"A queued or running {job.kind.label} ({job.id}) uses both objects that would be transferred "
            "and objects that would not. Cancel it or wait for it to finish."
        )
    for schedule in scope.split_refreshes():
        found.append(
            f"The schedule {schedule.name} refreshes {schedule.refresh_target} from {schedule.database}, and "
            "both need the same owner. Select both databases, or remove the schedule's refresh target first."
        )
    for database in scope.databases().order_by("name"):
        if reason := _connection_blocker(database, new):
            found.append(reason)
    return found


def _superuser_blockers(scope: TransferScope) -> list[str]:
    """Return one sentence for each reason why only a superuser can own the objects."""
    found: list[str] = []
    if scope.is_everything and (names := servers_depending_on(scope.old)):
        found.append(
            f"{owner_phrase(scope.old, capital=True)} owns the point-in-time recovery of {names}, or its "
            "storage. Choose a superuser as the new owner."
        )
    for storage in (*scope.exclusive_storages(), *scope.shared_storages()):
        if storage.instance_credentials:
            found.append(
                f"The storage {storage.name} uses this host's AWS credentials, which only a superuser's "
                "storage may do. Give it an access key first."
            )
    return found


def _connection_blocker(database: Database, new: User) -> str:
    """Return why the database's connection would not work for the new owner, or "".

    A superuser's connection may use resources on the worker's host that other users may not.
    """
    database.user = new
    try:
        conninfo_for(database)
    except InvalidConninfo as error:
        return f"The connection of {database.name} would not work for {owner_phrase(new)}: {error}"
    except CannotDecrypt:  # The connection does not work for the current owner either.
        return ""
    return ""


def _record_transfer(
    scope: TransferScope, new: User, by: User, databases: list[Database], changes: TransferChanges
) -> None:
    """Record an ownership transfer in the activity logs of both the old and the new owner."""
    names = {"from": scope.old.get_username(), "to": new.get_username()}
    renamed = [f"{kind} {old} → {name}" for kind, old, name in changes.renamed][:MAX_LOGGED_NAMES]
    detail: dict[str, Any] = names | ({"renamed": renamed} if renamed else {})
    # The former owner's channels receive nothing more about these databases.
    effects = []
    for row in databases:
        about = frozenset([row.pk, *row.schedules.values_list("pk", flat=True)])
        effects.append(Effect(f"transferred the database {row.name!r} to another owner", scope.old.pk, about))
    report(effects, by=by)
    for owner in (scope.old, new):
        if scope.is_everything:
            counted: dict[str, Any] = {kind: count for kind, count in changes.counts.items() if count}
            listed = [row.name for row in databases][:MAX_LOGGED_NAMES]
            record_event(
                "hand over", "user", scope.old.get_username(), by=by, object_id=str(scope.old.pk),
                owner_id=owner.pk, **detail, **counted, names=listed,
            )  # fmt: skip
            continue
        for row in databases:
            record_event(
                "hand over", "database", row.name, by=by, object_id=str(row.pk), owner_id=owner.pk, **detail
            )


def plan_changes(scope: TransferScope, new: User) -> TransferChanges:
    """Return the changes that an ownership transfer would make, without making them."""
    restores = scope.restores().filter(kind=kinds.RESTORE.key)
    rows: list[QuerySet[Any]] = [
        scope.databases(), scope.schedules(), scope.backups(), restores, scope.migrations(), scope.uploads(),
    ]  # fmt: skip
    found = TransferChanges(counts={str(each.model._meta.verbose_name_plural): each.count() for each in rows})
    if others := scope.restores().exclude(kind=kinds.RESTORE.key).count():  # such as drills and repairs
        found.counts["other jobs"] = others
    if expired := scope.expired_runs().count():
        found.counts["expired runs"] = expired
    if servers := scope.pitr_servers().count():
        found.counts["PITR servers"] = servers
    moving = scope.exclusive_storages()
    found.counts[str(Storage._meta.verbose_name_plural)] = len(moving)
    for kind in (scope.databases(), scope.schedules(), moving):
        for row, name in _required_renames(kind, scope.old, new):
            found.renamed.append((str(row._meta.verbose_name), row.name, name))
    found.shared = [row.name for row in scope.shared_storages()]
    found.unwatched = [row.name for row in _split_discoveries(scope)]
    return found


def apply_changes(scope: TransferScope, new: User) -> TransferChanges:
    """Make the user `new` the owner of every object in an ownership transfer, and return the changes.

    Rows are locked in the same order as the scheduler tick and the workers lock them.
    """
    schedules = list(scope.schedules().select_for_update().order_by("id"))
    active = list(scope.jobs().select_for_update().filter(status="active").order_by("id"))
    databases = list(scope.databases().select_for_update().order_by("id"))
    changes = plan_changes(scope, new)
    for job in active:
        notify.send_event("progress", job.id)  # Make the old owner's open pages refresh.
    _transfer_storages(scope, new)
    _transfer_samples(scope, new)
    for row in _split_discoveries(scope):
        Database.objects.filter(id=row.id).update(watch_schedule_id=None)
    jobs = [job.id for job in scope.jobs()]
    forget_needs(scope.jobs())  # Otherwise one account would see exactly when the other's job ends.
    for rows in (scope.jobs(), scope.backups(), scope.restores(), scope.migrations(), scope.uploads()):
        rows.update(user=new)
    scope.skips().update(user=new)
    scope.expired_runs().update(user=new)  # After the backups, of which one may have just expired.
    scope.pitr_servers().update(user=new, managed_by="")
    # These servers stay, but a file cannot name another account's database.
    PitrServer.objects.filter(database__in=databases).exclude(managed_by="").update(managed_by="")
    _limit_api_access(scope.old, databases, jobs)
    _reassign(schedules, scope.old, new)
    _reassign(databases, scope.old, new)
    scope.jobs().update(user=new)  # Include jobs that were queued in the meantime.
    for job in QueuedJob.objects.filter(id__in=jobs, status="active"):
        notify.send_event("progress", job.id)
    return changes


def _limit_api_access(old: User, databases: list[Database], jobs: list[UUID]) -> None:
    """Remove the transferred objects from the old owner's tokens and idempotency keys.

    Tokens never move, because the old owner knows their secrets. A superuser still sees the objects, so their
    scripts keep working.
    """
    if old.is_superuser:
        return
    moved = [row.pk for row in databases]
    for token in ApiToken.objects.select_for_update().filter(user=old, database_ids__overlap=moved):
        token.database_ids = [each for each in token.database_ids or () if each not in moved]
        token.save(update_fields=["database_ids"])
    IdempotencyKey.objects.filter(user=old, job_id__in=jobs).delete()


def unique_name(preferred: str, taken: set[str], old: User) -> str:
    """Return `preferred`, adding the old owner's username and a number as needed to make it unique.

    Examples are "shop (ada)" and "shop (ada) 2". The result has at most 100 characters.
    """
    name, number = preferred, 0
    while name in taken:
        number += 1
        ending = f" ({account_name(old)[:40]})" + (f" {number}" if number > 1 else "")
        name = preferred[: MAX_NAME_CHARS - len(ending)].rstrip() + ending
    return name


def _required_renames(rows: Any, old: User, new: User) -> Iterator[tuple[Any, str]]:
    """Yield (object, new name) for each transferred object whose name the new owner already uses."""
    rows = list(rows)
    if not rows:
        return
    taken = set(type(rows[0])._default_manager.filter(user=new).values_list("name", flat=True))
    for row in rows:
        name = unique_name(row.name, taken, old)
        taken.add(name)
        if name != row.name:
            yield row, name


def _reassign(rows: list[Any], old: User, new: User) -> None:
    renamed = {row.pk: name for row, name in _required_renames(rows, old, new)}
    if rows:
        manager = type(rows[0])._default_manager
        changes = {"user": new, "managed_by": ""}  # A configuration file covers only one account.
        manager.filter(pk__in=[row.pk for row in rows if row.pk not in renamed]).update(**changes)
        for pk, name in renamed.items():
            manager.filter(pk=pk).update(**changes, name=name)


def _split_discoveries(scope: TransferScope) -> list[Database]:
    """Return auto-discovery connections that a transfer would separate from their template schedule."""
    if scope.is_everything:
        return []
    watched = Database.objects.filter(user=scope.old, watch_schedule_id__isnull=False)
    schedule_ids = {row.pk for row in scope.schedules()}
    selected = scope.database_ids or frozenset()
    return [row for row in watched if (row.pk in selected) != (row.watch_schedule_id in schedule_ids)]


# Storages


def _transfer_storages(scope: TransferScope, new: User) -> None:
    """Give the new owner the storages that the transferred objects use.

    If the old owner still needs a storage, the new owner gets a separate entry for the same location.
    """
    moving, shared = scope.exclusive_storages(), scope.shared_storages()
    for row in shared:
        _repoint_storage(scope, row, _equivalent_storage(row, scope.old, new))
    _reassign(moving, scope.old, new)


def _equivalent_storage(row: Storage, old: User, new: User) -> Storage:
    """Find or create the new owner's storage entry for the same location as the storage `row`.

    A new entry gets the same secrets. Both entries refer to the same objects, and a storage scan leaves alone
    any object that either of them knows.
    """
    location = {name: getattr(row, name) for name in LOCATION_FIELDS}
    # Otherwise new backups would be unencrypted.
    encryption = {"seal_to": row.seal_to} if row.seal_to else {}
    known = Storage.objects.filter(user=new, wiped_at=None, **location, **encryption).first()
    if known is not None:
        _share_private_keys(row, known)
        return known
    taken = set(Storage.objects.filter(user=new).values_list("name", flat=True))
    copied = ("sealed_secret", "seal_to", "sealed_keys", "max_parts", "ca_certificate")
    same = {name: getattr(row, name) for name in copied}
    return Storage.objects.create(user=new, name=unique_name(row.name, taken, old), **same, **location)


def _share_private_keys(source: Storage, target: Storage) -> None:
    """Add the stored keys of `source` to `target`, so that the transferred backups can still be decrypted."""
    if source.sealed_keys:
        with suppress(CannotDecrypt):
            keys = dict.fromkeys([*stored_private_keys(target), *stored_private_keys(source)])
            Storage.objects.filter(pk=target.pk).update(sealed_keys=encrypt("\n".join(keys)))


def _repoint_storage(scope: TransferScope, row: Storage, replacement: Storage) -> None:
    BackupCopy.objects.filter(backup__in=scope.backups(), storage=row).update(storage=replacement)
    ScheduleStorage.objects.filter(schedule__in=scope.schedules(), storage=row).update(storage=replacement)
    scope.databases().filter(storage=row).update(storage=replacement)
    scope.samples().filter(storage=row).update(storage=replacement)
    for job in scope.jobs().filter(status__in=IN_QUEUE, payload__storage_id=str(row.pk)):
        QueuedJob.objects.filter(id=job.id).update(payload=job.payload | {"storage_id": str(replacement.pk)})


def _transfer_samples(scope: TransferScope, new: User) -> None:
    """Move storage usage samples to the new owner.

    A sample is merged with the new owner's sample for the same day, storage and database name, if there is
    one.
    """
    known = {_sample_key(row): row for row in UsageSample.objects.filter(user=new)}
    for row in list(scope.samples()):
        other = known.get(_sample_key(row))
        if other is None:
            UsageSample.objects.filter(pk=row.pk).update(user=new)
            continue
        other.bytes += row.bytes
        other.copies += row.copies
        other.save(update_fields=["bytes", "copies"])
        row.delete()


def _sample_key(row: UsageSample) -> tuple[Any, UUID, str]:
    return row.day, row.storage_id, row.database_name


def describe_transfer(scope: TransferScope, new: User) -> list[str]:
    """Return sentences that describe the changes an ownership transfer would make."""
    old, name = owner_phrase(scope.old), owner_phrase(new, capital=True)
    changes = plan_changes(scope, new)
    counted: list[str] = []
    for kind, count in changes.counts.items():
        if count:
            counted.append(pluralize(count, kind.removesuffix("s"), kind))
    names = scope.databases().values_list("name", flat=True)
    subject = f"everything that {old} owns" if scope.is_everything else format_names(names)
    if counted:
        lines = [f"{name} will own {subject}: {join_names(counted, len(counted))}."]
    else:
        lines = [f"{owner_phrase(scope.old, capital=True)} owns nothing."]
    for kind, before, after in changes.renamed:
        lines.append(f"The {kind} {before} will be renamed to {after}.")
    for storage in changes.shared:
        lines.append(
            f"The storage {storage} also holds other backups of {old}. {name} will get a separate storage "
            "entry for the same location. It uses the same credentials, which are never displayed."
        )
    for database in changes.unwatched:
        lines.append(f"Databases discovered through {database} will no longer get a schedule automatically.")
    lines += _channel_notes(scope, new)
    if counted:
        lines.append(NO_INTERRUPTION_NOTE)
    return lines


def _channel_notes(scope: TransferScope, new: User) -> Iterator[str]:
    """Name the channels that no longer hear about the databases, and say if no other channel will."""
    channels = list(NotificationTarget.objects.filter(enabled=True, user__in=[scope.old, new]))
    silenced: set[str] = set()
    unheard = []
    for database in scope.databases().prefetch_related("schedules").order_by("name"):
        about = {database.pk, *(schedule.pk for schedule in database.schedules.all())}
        listening = [channel for channel in channels if channel.selects(about)]
        silenced.update(channel.name for channel in listening if channel.user_id == scope.old.pk)
        if listening and all(channel.user_id != new.pk for channel in listening):
            unheard.append(database.name)
    if silenced:
        yield f"These databases will no longer notify {format_names(sorted(silenced))}."
    if unheard:
        yield (
            f"Notification channels do not move, and {owner_phrase(new)} has none for "
            f"{format_names(unheard)}. Add one to hear about failures."
        )
