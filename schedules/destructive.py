"""The effects of editing a schedule that need a confirmation or a `destructive` notification."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from uuid import UUID

from django.conf import settings

from jobs.catalog.storages import find_default_storage
from jobs.errors import ConfirmationRequired
from pgbr.util.text import pluralize
from schedules.cron import CronError
from schedules.encryption import destinations
from schedules.models import Schedule
from schedules.prune.policies import StoragePolicies
from schedules.prune.preview import expired_copies
from schedules.retention import Policy
from schedules.spec import encryption_recipients


@dataclass(frozen=True)
class Protection:
    """A schedule's settings that protect its backups, at one moment. `storages` has their names by id."""

    enabled: bool
    storages: dict[UUID, str]
    own_recipients: set[str]
    recipients: set[str]
    policies: StoragePolicies
    has_encrypted_storage: bool

    @classmethod
    def of(cls, schedule: Schedule, policies: StoragePolicies) -> Protection:
        storages = destinations(schedule, find_default_storage())
        names = {storage.pk: storage.name for storage in storages}
        recipients = set(encryption_recipients(schedule, storages))
        own_recipients = set(schedule.seal_to.splitlines())
        is_encrypted = any(storage.seal_to for storage in storages)
        return cls(schedule.enabled, names, own_recipients, recipients, policies, is_encrypted)


class ExpiryCheck:
    """The backups that expire only because of a change. Create it before the change, in its transaction."""

    def __init__(self, schedule: Schedule) -> None:
        # The lock keeps a concurrent change from being counted as this one, or from hiding it.
        current = Schedule.objects.select_for_update().filter(pk=schedule.pk).first()
        self._before = _expired(current or schedule)
        self._name = schedule.name

    def copies(self, saved: Schedule) -> set[tuple[UUID, UUID]]:
        """Return (backup id, storage id) for each copy that the saved schedule no longer keeps."""
        return _expired(saved) - self._before

    def consequence(self, saved: Schedule) -> str:
        """Return a sentence, without its full stop, for the user to confirm, or "" if nothing expires."""
        count = len({backup_id for backup_id, _ in self.copies(saved)})
        if not count:
            return ""
        backups = pluralize(count, "existing backup")
        when = f"after {pluralize(settings.TRASH_DAYS, 'day')}" if settings.TRASH_DAYS else "permanently"
        return f"With this change, retention deletes {backups} from at least one storage {when}"

    def approve(self, saved: Schedule, confirm: str | None, *, only_if_permanent: bool = False) -> str:
        """Return the consequence. If there is one, `confirm` must be the schedule's name before the change.

        Raise `ConfirmationRequired` otherwise. With `only_if_permanent`, backups may move to the trash
        unconfirmed. That is for a caller that shows the consequence to a person, who can still change back.
        """
        consequence = self.consequence(saved)
        is_exempt = only_if_permanent and settings.TRASH_DAYS > 0
        if consequence and not is_exempt and confirm != self._name:
            raise ConfirmationRequired(consequence, self._name)
        return consequence


def _expired(schedule: Schedule) -> set[tuple[UUID, UUID]]:
    try:
        return expired_copies(schedule)
    except CronError:  # Retention does not run with an unknown time zone.
        return set()


def describe_effects(name: str, old: Protection, new: Protection) -> Iterator[str]:
    """Yield a phrase for each destructive difference between two states of the schedule called `name`."""
    schedule = f"the schedule {name!r}"
    if old.enabled and not new.enabled:
        yield f"disabled {schedule}"
    if (old.own_recipients, old.recipients) != (new.own_recipients, new.recipients):
        yield f"changed the encryption recipients of {schedule}"
    if old.policies.keep_proven and not new.policies.keep_proven:
        yield f"stopped keeping the last tested backup of {schedule}"
    defaults = (old.policies.default, new.policies.default)
    if change := _shortening(*defaults):
        yield f"shortened the retention of {schedule} {change}"
    for storage_id, storage in (old.storages | new.storages).items():
        if storage_id not in new.storages:
            yield f"removed the storage {storage!r} from {schedule}"
        policies = (old.policies.for_storage(storage_id), new.policies.for_storage(storage_id))
        if policies != defaults and (change := _shortening(*policies)):
            yield f"shortened the retention of {schedule} in the storage {storage!r} {change}"


def _shortening(old: Policy, new: Policy) -> str:
    return f"from {_rules(old)} to {_rules(new)}" if new.may_keep_less_than(old) else ""


def _rules(policy: Policy) -> str:
    rules = [f"{name}={value}" for name, value in vars(policy).items() if value]
    return " ".join(rules) or "no limit"
