"""Moving databases between a person and their teams, and deleting a team. Both are ownership transfers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from django.contrib.auth.models import User
from django.db import transaction

from dashboard.accounts import ownership_transfer
from dashboard.accounts.ownership_transfer import TransferBlocked, TransferChanges, describe_transfer
from dashboard.accounts.transfer_scope import TransferScope
from dashboard.config.document import format_key
from dashboard.config.move_advice import KEEP_LIMIT, own_file_advice
from jobs.access import teams
from jobs.access.destructive import one_message
from jobs.access.roles import owner_phrase
from jobs.catalog.storages import stored_keys_for
from jobs.errors import InvalidValue
from jobs.models import Database, NotificationTarget, PitrServer, Storage
from jobs.models.team import Team
from pgbr.crypto import age
from pgbr.util.text import format_names, join_names
from schedules.models import Schedule


@dataclass(frozen=True)
class _MovedObject:
    """An object that moves, and the section of a configuration file that it belongs in."""

    section: str
    row: Database | Schedule | Storage | PitrServer


@dataclass(frozen=True)
class Move:
    """A move that `by` is allowed to make. `new` is the account that receives the databases."""

    scope: TransferScope
    new: User
    by: User

    @property
    def destination(self) -> str:
        """The name that the user types to confirm: the team's or their own."""
        return ownership_transfer.account_name(self.new)

    def blockers(self) -> list[str]:
        return ownership_transfer.transfer_blockers(self.scope, self.new)

    def require_possible(self) -> None:
        if blocked := self.blockers():
            raise TransferBlocked(" ".join(blocked))

    def describe(self) -> list[str]:
        """Return sentences about what the move changes, and what the user should do afterwards."""
        notes = [*self._key_notes(), *self._left_behind(), *self.config_notes()]
        return [*describe_transfer(self.scope, self.new), *notes]

    def config_notes(self) -> list[str]:
        """Return what to change in configuration files, which cover one account each. Call before `run`."""
        scope = self.scope
        sections: dict[str, Iterable[Database | Schedule | Storage | PitrServer]] = {
            "storages": scope.exclusive_storages(),
            "databases": scope.databases(),
            "schedules": scope.schedules(),
            "pitr": PitrServer.objects.filter(database__in=scope.databases(), user=scope.old),
        }
        moved: list[_MovedObject] = []
        for section, rows in sections.items():
            for row in rows:
                moved.append(_MovedObject(section, row))
        notes = [*_table_notes(moved), *self._channel_notes(moved)]
        if notes:
            notes.append(own_file_advice(self.new.get_username()))
        return notes

    @transaction.atomic
    def run(self) -> TransferChanges:
        """Make the move. Raise `Forbidden` or `TransferBlocked`."""
        ids = self.scope.database_ids or frozenset()
        # A scope caches the storages in use, which may have changed while the user was confirming.
        changes = ownership_transfer.transfer_ownership(
            TransferScope(self.scope.old, ids), self.new, by=self.by
        )
        if Database.objects.filter(user=self.new, pk__in=ids).count() != len(ids):
            raise TransferBlocked("A database was moved or deleted just now. Nothing was changed.")
        return changes

    def _channel_notes(self, moved: Sequence[_MovedObject]) -> Iterator[str]:
        """Yield a note for each channel from a configuration file that selects objects that move."""
        for channel in NotificationTarget.objects.filter(user=self.scope.old).exclude(managed_by=""):
            chosen = set(map(str, channel.chosen))
            names = format_names(each.row.name for each in moved if str(each.row.pk) in chosen)
            if names:
                key = format_key(("channels", channel.name))
                yield f"Remove {names} from [{key}] in {channel.managed_by}. {KEEP_LIMIT}"

    def _key_notes(self) -> Iterator[str]:
        names = format_names(row.name for row in self.scope.shared_storages() if row.sealed_keys)
        if names:
            yield f"{owner_phrase(self.new, capital=True)} will also get the private keys stored for {names}."
        storages = [row for row in self.scope.used_storages() if row.seal_to]
        ids = [row.pk for row in storages]
        before = set(map(age.public_key, stored_keys_for(self.scope.old, ids)))
        after = set(map(age.public_key, stored_keys_for(self.new, ids)))
        for row in storages:
            recipients = set(row.seal_to.splitlines())
            if recipients & before and not recipients & after:
                yield (
                    f"The private key for {row.name} is stored with a storage that does not move. Restores "
                    "will ask for it, and drills will fail, until you store it on that storage's page too."
                )

    def _left_behind(self) -> Iterator[str]:
        servers = PitrServer.objects.filter(database__in=self.scope.databases(), enabled=True)
        if self.by.is_superuser and (names := format_names(servers.values_list("name", flat=True))):
            yield f"Point-in-time recovery for {names} continues, and only pgbr superusers can use it."


def _table_notes(moved: Iterable[_MovedObject]) -> Iterator[str]:
    """Yield a note for each configuration file that has tables of objects that move."""
    tables_by_file: dict[str, list[str]] = {}
    for each in moved:
        if each.row.managed_by:
            key = format_key((each.section, each.row.name))
            tables_by_file.setdefault(each.row.managed_by, []).append(f"[{key}]")
    for file, tables in sorted(tables_by_file.items()):
        yield f"Remove {join_names(tables, len(tables))} from {file} before it is applied again."


def plan_move(databases: Sequence[Database], team: Team | None, *, by: User) -> Move:
    """Plan to move databases that `by` can see into a team or, for None, into the person's own account.

    Raise `Forbidden` or `InvalidValue`.
    """
    if len({row.user_id for row in databases}) != 1:
        raise InvalidValue("databases", "These databases have different owners. Move them separately.")
    # The stored accounts, without the role or the token's limits that `by` carries.
    old = User.objects.get(pk=databases[0].user_id)
    new = User.objects.get(pk=teams.person_of(by).pk if team is None else team.account_id)
    scope = TransferScope(old, frozenset(row.pk for row in databases))
    ownership_transfer.require_permission(scope, new, by)
    return Move(scope, new, by)


@transaction.atomic
@one_message()
def delete_team(team: Team, new: User | None, *, by: User) -> None:
    """Give all that a team owns to `new` and delete it. `new` may be None only if it owns nothing."""
    if new is not None and ownership_transfer.owns_anything(team.account):
        ownership_transfer.transfer_ownership(TransferScope(team.account), new, by=by)
    teams.delete(team, by=by)
