"""Creating, updating and testing notification channels."""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import asdict
from typing import Any
from uuid import uuid4

from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.core.validators import validate_email
from django.db import transaction
from django.db.models import OuterRef, QuerySet, Subquery
from django.db.models.functions import Coalesce, Now
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.access.destructive import Effect, report
from jobs.access.names import refuse_url_as_name
from jobs.access.roles import Role, require_all_databases, require_role
from jobs.access.secrets import decrypt, encrypt
from jobs.errors import InvalidValue
from jobs.models import DestructiveNotice, Notification, NotificationTarget
from jobs.models.notification import Channel
from jobs.notifications.channel_senders import deliver, send_with_apprise, unavailable_reason
from jobs.notifications.message import Message, new_secret, signing_key
from jobs.queue import hooks
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.util.http import RequestFailed, parse_http_url
from pgbr.util.text import join_names

# These fields select events. A change applies only to later events.
SUBSCRIPTION_FIELDS = {"kinds", "chosen", "enabled"}
TEST_MESSAGE = Message("Test message", "This notification channel is working.")
# Fields whose old and new values are recorded in the audit log.
AUDITED_FIELDS = ("name", "channel", "enabled", "kinds")
MAX_ADDRESS_CHARS, MAX_SECRET_CHARS = 2000, 200
ADDRESS_VALIDATORS: dict[str, Callable[[str], object]] = {
    Channel.EMAIL.value: validate_email,
    Channel.WEBHOOK.value: parse_http_url,
    Channel.APPRISE.value: lambda url: send_with_apprise(url, "", ""),
}


def validate_name(name: str, owner: User, target: NotificationTarget) -> str:
    """Return the stripped name for `target`, a new or saved channel. Raise `InvalidValue`."""
    name = name.strip()
    if not name:
        raise InvalidValue("name", "The name must not be blank.")
    if not name.isprintable():
        raise InvalidValue("name", "Only printable characters are allowed.")
    refuse_url_as_name(name, target.name)
    if NotificationTarget.objects.filter(user=owner, name=name).exclude(pk=target.pk).exists():
        raise duplicate_name_error(name)
    return name


def duplicate_name_error(name: str) -> InvalidValue:
    return InvalidValue("name", f"A channel named {name!r} already exists. Choose another name.")


def validate_address(channel: str, address: str, *, is_new: bool) -> None:
    """Check an address without using the network. Raise `InvalidValue` for "type" or "address".

    An empty address keeps the stored one, unless the channel or its type is new.
    """
    if (is_new or address) and (reason := unavailable_reason(channel)):
        raise InvalidValue("type", reason)
    if address:
        _validate("address", lambda: ADDRESS_VALIDATORS[channel](address))
    elif is_new:
        raise InvalidValue("address", "This field is required.")


def validate_secret(channel: str, secret: str) -> None:
    if channel == Channel.WEBHOOK and secret:
        _validate("secret", lambda: signing_key(secret))


def _validate(field: str, check: Callable[[], object]) -> None:
    try:
        check()
    except (ValueError, RequestFailed) as error:
        raise InvalidValue(field, str(error)) from error
    except ValidationError as error:
        raise InvalidValue(field, error.messages[0]) from error


def set_credentials(target: NotificationTarget, address: str, secret: str) -> str:
    """Encrypt an address and a secret onto a channel, without saving it. Empty ones keep the stored values.

    A webhook that has no secret gets a generated one, which is returned. Otherwise the result is "".
    """
    needs_secret = target.channel == Channel.WEBHOOK and not (secret or target.sealed_secret)
    generated = new_secret() if needs_secret else ""
    if address:
        target.sealed_address = encrypt(address)
    if secret or generated:
        target.sealed_secret = encrypt(secret or generated)
    return generated


def with_last_error(rows: QuerySet[NotificationTarget]) -> QuerySet[Any]:
    """Annotate channels with `trouble`, the delivery error of their newest message, or None.

    A `destructive` message counts while it is being retried at the channel's current address.
    """
    newest = Notification.objects.filter(target=OuterRef("pk")).order_by("-created_at")
    retried = DestructiveNotice.objects.filter(
        target_id=OuterRef("pk"), sealed_address=OuterRef("sealed_address"), error__isnull=False
    )
    return rows.annotate(
        trouble=Coalesce(Subquery(newest.values("error")[:1]), Subquery(retried.values("error")[:1]))
    )


@transaction.atomic
def save(target: NotificationTarget, changed: Collection[str], *, by: User) -> None:
    """Save a new or edited notification channel. Raise `Forbidden` unless `by` is an admin.

    `changed` names the edited fields.
    """
    require_role(by, Role.ADMIN)
    require_all_databases(by, "manage notification channels")
    if target._state.adding or SUBSCRIPTION_FIELDS & set(changed):
        hooks.installed.before_channel_change()
        target.since = Now()
    if "sealed_address" in changed:
        target.proven_at = None
    if not target._state.adding:
        _report_change(target, by)
    target.save()


def _report_change(target: NotificationTarget, by: User) -> None:
    """Report how a channel differs from its stored row, which still decides where the message goes."""
    old = NotificationTarget.objects.filter(pk=target.pk).first()
    if old is None:
        return
    channel = f"the notification channel {old.name!r}"
    differences = {
        "type": old.channel != target.channel,
        "address": _differs(old.sealed_address, target.sealed_address),
        "secret": _differs(old.sealed_secret, target.sealed_secret),
        "events": set(old.kinds) != set(target.kinds),
        "selection of databases and schedules": set(old.chosen) != set(target.chosen),
    }
    texts = [f"disabled {channel}"] if old.enabled and not target.enabled else []
    if names := [name for name, differs in differences.items() if differs]:
        texts.append(f"changed the {join_names(names)} of {channel}")
    if texts:
        report([Effect(text, old.user_id) for text in texts], by=by)


def _differs(old_token: str, new_token: str) -> bool:
    try:
        return old_token != new_token and decrypt(old_token, "") != decrypt(new_token, "")
    except CannotDecrypt:
        return True


def send_test(target: NotificationTarget, *, by: User) -> None:
    """Send a test message to a channel immediately.

    Raise `Forbidden` if the user may not do so, and `RequestFailed` with the recipient's error.
    """
    require_role(by, Role.OPERATOR)
    require_all_databases(by, "test notification channels")
    facts, now = asdict(TEST_MESSAGE), timezone.now()
    deliver(Notification(target=target, event=uuid4(), thread=uuid4(), kind="test", at=now, facts=facts))
    NotificationTarget.objects.filter(pk=target.pk).update(proven_at=Now())
    record_action(by, "test", target)
