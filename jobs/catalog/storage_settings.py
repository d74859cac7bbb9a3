"""Validating and saving a storage's settings, for the form, the commands, the API and configuration files."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.contrib.auth.models import User
from django.core.exceptions import ValidationError

from jobs.access.audit import describe_changes, record_action
from jobs.access.names import refuse_url_as_name
from jobs.access.secrets import encrypt
from jobs.catalog.directories import was_moved_to
from jobs.catalog.storage_rules import READ_ONLY, can_edit
from jobs.catalog.storage_types.base import SECRET, Draft
from jobs.catalog.storage_types.registry import TYPES, type_of, types_with
from jobs.errors import Forbidden, InvalidValue
from jobs.models import BackupCopy, Storage, Upload
from jobs.models.pitr import PitrServer, SecondCopy, WalFile
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.ssh.errors import InvalidSshSetting
from pgbr.util.text import pluralize

COLUMNS = {"kind", *(setting.column for each in TYPES.values() for setting in each.settings.values())}
# Activity records that these changed, but not their values.
UNLOGGED_SETTINGS = ("access_key_id", "ca_certificate")


def may_use_host(owner: User | None) -> bool:
    """Return whether a storage of `owner` may use this host's directories and AWS credentials."""
    return owner is None or owner.is_superuser


def draft_storage(row: Storage, given: Mapping[str, Any]) -> Draft | None:
    """Apply settings to those of a stored or new row, and validate the result. This uses no network.

    Return None if they only repeat what is stored. A blank secret keeps the stored one. Raise `Forbidden`,
    or `InvalidValue` for a setting of another type. All other errors are in the draft.
    """
    storage_type = TYPES[given.get("type") or type_of(row).name]
    given = {name: value.strip() if isinstance(value, str) else value for name, value in given.items()}
    keeps_type = storage_type is type_of(row)
    # Nothing of another type remains, above all not its secret.
    base = row if keeps_type else Storage(name=row.name, prefix=row.prefix)
    stored = storage_type.read(base)
    own = {name: value for name, value in given.items() if name in storage_type.settings}
    values = stored | dict.fromkeys(storage_type.secrets, "") | own
    draft = Draft(row, storage_type, given, stored, values, base.sealed_secret)
    _require_own_settings(draft)
    changed = _changed_settings(draft)
    if not changed and not row._state.adding:
        return None
    uses_host = storage_type.uses_host or type_of(row).uses_host
    if uses_host and not may_use_host(row.user) and changed != ["name"]:
        raise Forbidden("Only a pgbr superuser can configure a local directory. Use a remote storage.")
    _parse_values(draft)
    storage_type.check(draft)
    draft.require("name", *storage_type.required(values))
    _check_common_rules(draft)
    _check_location(draft)
    return draft


def save_storage(draft: Draft, *, by: User) -> None:
    """Write a draft to its row and record that in Activity. Call it in a transaction.

    Raise `Forbidden`, or the draft's first error as `InvalidValue`. If nothing changes, nothing is written.
    """
    row, changed = draft.row, _changed_settings(draft)
    if not can_edit(by, row):
        raise Forbidden(f"The storage {row.name!r} cannot be changed. {READ_ONLY}")
    if draft.errors:
        raise InvalidValue(*next(iter(draft.errors.items())))
    if not changed:
        return
    detail, new = _audit_detail(draft, changed), _new_row(draft)
    effects = []
    if "extend_locks" in changed and not new.extend_locks:
        effects.append(f"stopped extending the object locks of the storage {new.name!r}")
    for column in COLUMNS:
        setattr(row, column, getattr(new, column))
    row.test_result = row.tested_at = None  # The last test result applies to the old settings.
    row.has_object_lock = row.locks_checked_at = None
    if row._state.adding:
        row.save(force_insert=True)
        record_action(by, "add", row)
    else:  # The row may be stale, so it must not overwrite encryption keys that were stored meanwhile.
        row.save(update_fields=[*COLUMNS, "test_result", "tested_at", "has_object_lock", "locks_checked_at"])
        record_action(by, "change", row, effects=effects, **detail)


def _require_own_settings(draft: Draft) -> None:
    """Refuse a setting that the storage would ignore, unless it has its default."""
    for name, value in draft.given.items():
        owners = types_with(name)
        if owners and draft.type not in owners and value != owners[0].read(Storage()).get(name, ""):
            types = " or ".join(each.name for each in owners)
            raise InvalidValue(
                name,
                f"This setting applies only to a storage whose type is {types}, and `type` is "
                f"{draft.type.name}.",
            )


def _changed_settings(draft: Draft) -> list[str]:
    changed = [name for name, value in draft.stored.items() if draft.values[name] != value]
    secret = draft.stored_secret()
    before = {draft.type.secret_name(secret): secret} if secret else {}
    changed += [name for name in draft.type.secrets if draft.values[name] not in ("", before.get(name))]
    return changed if draft.type is type_of(draft.row) else ["type", *changed]


def _parse_values(draft: Draft) -> None:
    for name, setting in draft.type.settings.items():
        try:
            if draft.values[name] not in ("", None):
                draft.values[name] = setting.parse(draft.values[name])
        except ValidationError as error:
            draft.refuse(name, error.messages[0])
        except (ValueError, InvalidConninfo, InvalidSshSetting) as error:
            draft.refuse(name, str(error))


def _check_common_rules(draft: Draft) -> None:
    row, values = draft.row, draft.values
    for name, setting in draft.type.settings.items():
        limit = getattr(Storage._meta.get_field(setting.column), "max_length", None)
        if limit and len(values[name]) > limit:
            draft.refuse(
                name, f"Ensure this value has at most {limit} characters (it has {len(values[name])})."
            )
    try:
        refuse_url_as_name(values["name"], row.name)
    except InvalidValue as error:
        draft.refuse("name", str(error))
    if Storage.objects.filter(user=row.user, name=values["name"]).exclude(pk=row.pk).exists():
        draft.refuse("name", f"A storage named {values['name']!r} already exists.")
    if values.get("ca_certificate") and values["endpoint"].startswith("http:"):
        draft.refuse("ca_certificate", "A CA certificate requires an https:// endpoint.")


def _new_row(draft: Draft) -> Storage:
    """Return an unsaved row with the draft's settings. The columns of other types have their defaults."""
    new = Storage(kind=draft.type.kind, sealed_secret=draft.sealed_secret)
    for name, setting in draft.type.settings.items():
        if setting.column != SECRET:
            setattr(new, setting.column, draft.values[name])
        elif draft.values[name]:
            new.sealed_secret = encrypt(draft.values[name])
    return new


def _check_location(draft: Draft) -> None:
    """Refuse to change where the files are, unless there are none or they were moved."""
    row = draft.row
    names = {"kind": "type"} | {setting.column: name for name, setting in draft.type.settings.items()}
    location = draft.type.location(_new_row(draft))
    moved = [names[column] for column, value in location.items() if value != getattr(row, column)]
    if not moved or row._state.adding:
        return
    is_new_path = row.is_local and moved == ["directory"]
    if is_new_path and was_moved_to(row, draft.values["directory"]):
        return
    stored = BackupCopy.objects.filter(storage=row).count()
    stored += Upload.objects.filter(storage=row).count()
    stored += WalFile.objects.filter(server__storage=row).count()
    stored += PitrServer.objects.filter(storage=row).exclude(system_identifier="").count()
    stored += SecondCopy.objects.filter(storage=row).exclude(described="").count()
    if stored:
        message = (
            f"The location cannot be changed, because this storage contains {pluralize(stored, 'file')} "
            "that pgbr could no longer find. Add a new storage for the new location."
        )
        if is_new_path:
            message += " Or move the files there while no job is writing to the storage, and save again."
        draft.refuse(moved[0], message)


def _audit_detail(draft: Draft, changed: list[str]) -> dict[str, Any]:
    """Describe a change for Activity, which names settings as the form does."""
    fields = {"type": "kind"} | {name: setting.form_field for name, setting in draft.type.settings.items()}
    old = {fields[name]: value for name, value in draft.stored.items()} | {"kind": draft.row.kind}
    new = {fields[name]: draft.values[name] for name in draft.stored} | {"kind": draft.type.kind}
    shown = old.keys() - UNLOGGED_SETTINGS  # `old` has no secrets.
    return describe_changes([fields[name] for name in changed], old, new, shown=shown)
