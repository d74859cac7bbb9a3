"""Notification channels as plain settings."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, Literal
from uuid import UUID

from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models import QuerySet
from pydantic import BaseModel, Field

from dashboard.resources.base import Resource, Settings, parse_settings, secrets_must_decrypt, storable_name
from jobs.access.audit import describe_changes, record_action
from jobs.access.roles import Role, require_all_databases, require_role, visible_to
from jobs.access.secrets import decrypt
from jobs.errors import InvalidValue, NotFound
from jobs.models import Database, NotificationTarget
from jobs.models.notification import Channel, EventKind, default_kinds
from jobs.notifications import channel_settings
from jobs.notifications.channel_senders import format_address
from jobs.notifications.channel_settings import AUDITED_FIELDS, MAX_ADDRESS_CHARS, MAX_SECRET_CHARS
from pgbr.crypto.fernet import CannotDecrypt
from schedules.models import Schedule

ChannelType = Literal["email", "webhook", "apprise"]
Event = Literal[
    "failed",
    "shrunk",
    "overdue",
    "recovered",
    "no_worker",
    "storage",
    "destructive",
    "success",
    "mass_change",
]

SUBJECTS: dict[str, type[Database | Schedule]] = {"databases": Database, "schedules": Schedule}
NO_SUBJECT = UUID(int=0)  # Stands in `chosen` for deleted subjects, because an empty list means all.
MAX_SUBJECTS = 10_000


class ChannelSettings(Settings):
    name: str = Field(min_length=1, max_length=100)
    type: ChannelType = Field("email", title="Type", description="How notifications are sent.")
    address: str = Field(
        max_length=MAX_ADDRESS_CHARS,
        title="Email address or URL",
        description="Where notifications go. An Apprise URL looks like ntfys://ntfy.sh/topic.",
    )
    secret: str = Field(
        "",
        max_length=MAX_SECRET_CHARS,
        title="Webhook secret",
        description="Signs a webhook's requests. Default: pgbr generates one and shows it once.",
    )
    enabled: bool = Field(
        True, title="Enabled", description="Events that occur while the channel is disabled are never sent."
    )
    events: Annotated[list[Event], Field(max_length=100)] | None = Field(
        None,
        title="Notify when",
        description="The events to notify about. Default: all that the owner may receive, except success.",
    )
    databases: list[str] = Field(
        [], max_length=MAX_SUBJECTS, description="Notify only about the selected databases and schedules."
    )
    schedules: list[str] = Field(
        [], max_length=MAX_SUBJECTS, description="Notify only about the selected schedules and databases."
    )
    limit_if_empty: bool = Field(
        False,
        description="If both lists are empty, notify about no database or schedule instead of all. This "
        "becomes true when everything that the channel was limited to has been deleted.",
    )


class ChannelDetails(BaseModel):
    id: UUID
    name: str
    owner: str
    managed_by: str
    type: ChannelType
    destination: str = Field(description="The part of the address that is not secret.")
    enabled: bool
    events: list[Event]
    databases: list[str]
    schedules: list[str]
    limit_if_empty: bool
    state: Literal["disabled", "failing", "not tested", "ok"]
    error: str | None = Field(description="Why the newest notification was not delivered.")


class Channels(Resource[NotificationTarget]):
    kind = "channel"
    plural = "channels"
    settings = ChannelSettings
    secrets = frozenset({"address", "secret"})
    details = ChannelDetails

    def visible(self, user: User) -> QuerySet[NotificationTarget]:
        return visible_to(user, NotificationTarget.objects.select_related("user"))

    def find(self, user: User, name: str) -> NotificationTarget:
        named = self.visible(user).filter(name=storable_name(self.kind, name))
        found = list(named.filter(user_id=user.pk)) or list(named[:2])
        if len(found) > 1:
            raise NotFound(f"Several users have a channel named {name!r}. Act as its owner.")
        if not found:
            known = ", ".join(self.visible(user).values_list("name", flat=True).distinct()[:10])
            raise NotFound(f"There is no channel named {name!r}. Available: {known or 'none yet'}.")
        return found[0]

    def read(self, row: NotificationTarget) -> dict[str, Any]:
        with secrets_must_decrypt():
            address = decrypt(row.sealed_address, f"The address of {row.name!r}")
            secret = decrypt(row.sealed_secret, f"The secret of {row.name!r}")
        values = _public_settings(row)
        values |= {"address": address, "secret": secret if row.channel == Channel.WEBHOOK else ""}
        return {name: values[name] for name in ChannelSettings.model_fields}

    def describe(self, row: NotificationTarget) -> dict[str, Any]:
        this = channel_settings.with_last_error(NotificationTarget.objects.filter(pk=row.pk))
        error = this.values_list("trouble", flat=True).first()
        destination = format_address(row)
        if row.channel == Channel.EMAIL and "@" in destination:
            destination = f"…@{destination.rpartition('@')[2]}"
        values = _public_settings(row) | {
            "id": row.pk,
            "owner": row.user.get_username(),
            "managed_by": row.managed_by,
            "destination": destination,
            "state": _state(row, error),
            "error": error,
        }
        return ChannelDetails.model_validate(values).model_dump(mode="json")

    @transaction.atomic
    def create(self, values: Mapping[str, Any], *, by: User) -> NotificationTarget:
        require_role(by, Role.ADMIN)
        require_all_databases(by, "add notification channels")
        return _save(NotificationTarget(user=by), parse_settings(ChannelSettings, values), by)

    @transaction.atomic
    def update(self, row: NotificationTarget, changes: Mapping[str, Any], *, by: User) -> NotificationTarget:
        """Change a channel. An omitted or empty `address` or `secret` keeps the stored one."""
        require_role(by, Role.ADMIN)
        row = self._locked(row, by)
        values = _public_settings(row) | {"address": ""} | dict(changes)
        return _save(row, parse_settings(ChannelSettings, values), by)

    @transaction.atomic
    def delete(self, row: NotificationTarget, *, by: User) -> None:
        require_role(by, Role.ADMIN)
        row = self._locked(row, by)
        record_action(by, "delete", row)
        row.delete()

    def generated_secret(self, row: NotificationTarget) -> str:
        """Return the webhook secret that the `create` or `update` which returned `row` generated, or "".

        Show it to the user. It cannot be displayed later.
        """
        return str(vars(row).get("generated_secret", ""))

    def test(self, row: NotificationTarget, *, by: User) -> None:
        """Send a test message. Raise `pgbr.util.http.RequestFailed` with the recipient's error."""
        channel_settings.send_test(row, by=by)

    def _locked(self, row: NotificationTarget, by: User) -> NotificationTarget:
        # NO KEY lets workers add notifications meanwhile. They hold a lock that saving may wait for.
        found = self.visible(by).select_for_update(of=("self",), no_key=True).filter(pk=row.pk).first()
        if found is None:
            raise NotFound(f"Channel {row.name!r} no longer exists.")
        return found


CHANNELS = Channels()


def _save(row: NotificationTarget, given: ChannelSettings, by: User) -> NotificationTarget:
    is_new, old = row._state.adding, dict(vars(row))
    columns = _columns(row, given)
    changed = [name for name, value in columns.items() if value != old[name]]
    address, secret = _new_credentials(row, given)
    if not (is_new or changed or address or secret):
        return row
    vars(row).update(columns)
    generated = channel_settings.set_credentials(row, address, secret)
    try:
        channel_settings.save(row, [*changed, *(["sealed_address"] if address else [])], by=by)
    except IntegrityError as error:
        if "notification_targets_name_per_user" not in str(error):
            raise
        raise channel_settings.duplicate_name_error(row.name) from error
    changed += [name for name, value in (("address", address), ("secret", secret or generated)) if value]
    detail = {} if is_new else describe_changes(changed, old, columns, shown=AUDITED_FIELDS)
    record_action(by, "add" if is_new else "change", row, **detail)
    saved = NotificationTarget.objects.select_related("user").get(pk=row.pk)
    vars(saved)["generated_secret"] = generated
    return saved


def _columns(row: NotificationTarget, given: ChannelSettings) -> dict[str, Any]:
    """Return the values to store. A list that means the same as the stored one is left as it is."""
    events = default_kinds(row.user) if given.events is None else given.events
    if not events:
        raise InvalidValue("events", "List at least one event, or disable the channel.")
    stored = _public_settings(row)
    same_subjects = all(set(getattr(given, key)) == set(stored[key]) for key in SUBJECTS)
    if not (given.databases or given.schedules):
        same_subjects = same_subjects and given.limit_if_empty == stored["limit_if_empty"]
    return {
        "name": channel_settings.validate_name(given.name, row.user, row),
        "channel": given.type,
        "enabled": given.enabled,
        "kinds": row.kinds if set(events) == set(row.kinds) else _in_order(events),
        "chosen": row.chosen if same_subjects else _subject_ids(row.user, given),
    }


def _new_credentials(row: NotificationTarget, given: ChannelSettings) -> tuple[str, str]:
    """Validate the address and the secret, and return each one, or "" if the stored one stays."""
    address, secret = given.address.strip(), given.secret.strip()
    is_new = row._state.adding or given.type != row.channel
    if not is_new and _equals_stored(address, row.sealed_address):
        address = ""
    channel_settings.validate_address(given.type, address, is_new=is_new)
    if secret and given.type != "webhook":
        raise InvalidValue("secret", 'Only a webhook has a secret. Remove it, or set `type` to "webhook".')
    channel_settings.validate_secret(given.type, secret)
    return address, "" if _equals_stored(secret, row.sealed_secret) else secret


def _equals_stored(value: str, token: str) -> bool:
    try:
        return value == decrypt(token, "")
    except CannotDecrypt:
        return False


def _subject_ids(owner: User, given: ChannelSettings) -> list[UUID]:
    ids: list[UUID] = []
    for key, model in SUBJECTS.items():
        names = getattr(given, key)
        found = dict(model.objects.filter(user_id=owner.pk, name__in=names).values_list("name", "pk"))
        for name in names:
            if name not in found:
                raise InvalidValue(key, f"The channel's owner has no {key[:-1]} named {name[:100]!r}.")
        ids += found.values()
    return ids or ([NO_SUBJECT] if given.limit_if_empty else [])


def _public_settings(row: NotificationTarget) -> dict[str, Any]:
    subjects = {
        key: sorted(
            model.objects.filter(user_id=row.user_id, pk__in=row.chosen).values_list("name", flat=True)
        )
        for key, model in SUBJECTS.items()
    }
    return {
        "name": row.name,
        "type": str(row.channel),
        "enabled": row.enabled,
        "events": _in_order(row.kinds),
        **subjects,
        "limit_if_empty": bool(row.chosen) and not any(subjects.values()),
    }


def _in_order(events: list[Any]) -> list[str]:
    return [kind for kind in EventKind.values if kind in events]


def _state(row: NotificationTarget, error: str | None) -> str:
    if not row.enabled:
        return "disabled"
    if error:
        return "failing"
    return "not tested" if row.proven_at is None else "ok"
