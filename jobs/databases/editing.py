"""The rules for adding and editing a database, which every interface shares.

Settings are plain values under the names that Activity records. `storage` is a `Storage` or None, and
`schedule` is the id of the schedule that auto-discovery copies, or "". The caller looks up both among those
that the owner may use. No server is contacted.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from django.contrib.auth.models import User
from django.db import IntegrityError, transaction

from jobs.access.audit import diff_fields, record_action
from jobs.access.names import refuse_url_as_name
from jobs.access.roles import Role, require_all_databases, require_role
from jobs.access.secrets import decrypt
from jobs.connections import metadata_database
from jobs.connections.conninfo import NEEDS_SSH_SERVER, parse_connection, set_connection, without_marker
from jobs.databases.admission_rules import update_queued_dumps
from jobs.errors import Conflict, EncryptionWouldEnd, InvalidValue, ServiceError
from jobs.models import Database, Storage
from jobs.risks.table import UNENCRYPTED
from jobs.runtime.acceptance import accepted_risks
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.tls import InvalidClientCertificate, validate_pem, without_private_keys
from pgbr.postgres.client.connection.url import SSLMODES, parse_url
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.ssh.address import parse_address
from pgbr.util.ssh.errors import InvalidSshSetting
from pgbr.util.ssh.host_keys import FINGERPRINT_HINT, normalize_host_key
from pgbr.util.ssh.keys import generate_private_key, normalize_private_key

MAX_NAME_LENGTH = 100
MAX_PATTERNS, MAX_PATTERN_LENGTH = 100, 200
# For each limit: its column, the column's units in one unit of the setting, and the setting's range.
LIMITS: dict[str, tuple[str, int, float, int]] = {
    "max_minutes": ("max_duration", 60, 1, 60 * 24 * 30),
    "max_rate": ("bandwidth_limit", 1_000_000, 0.01, 100_000),
    "max_parallel": ("max_parallel", 1, 1, 2**31 - 1),
}
SECRETS = {"url": "URL", "ssh_key": "SSH key", "client_key": "client key"}  # With their names in messages.
SECURE_MODES = ("require", "verify-ca", "verify-full")
STRICTNESS = {mode: rank for rank, mode in enumerate(("", *SSLMODES))}
CERTIFICATES = ("ca_certificate", "client_certificate")
# The settings of a tunnel, and the functions that return their normal forms.
TUNNEL: dict[str, Callable[[str], object]] = {
    "ssh": parse_address,
    "ssh_key": normalize_private_key,
    "ssh_host_key": normalize_host_key,
}
CONNECTION = {"url", "sslmode", *CERTIFICATES, "client_key", *TUNNEL}
DISCOVERY = ("watch", "include", "exclude", "schedule")
# The settings whose old and new values are recorded in Activity. The URL and keys are secret.
AUDITED = {
    "name",
    "sslmode",
    "storage",
    "protected",
    "target_only",
    "ssh",
    "ssh_host_key",
    *LIMITS,
    *DISCOVERY,
}
# Stands in for a host key, so that the rest is validated before the SSH server is contacted.
UNCONFIRMED_HOST_KEY = "SHA256:" + "A" * 43
NAME_TAKEN = "A database named {!r} already exists. Choose another name."


class PasswordNeeded(InvalidValue):
    """The change would send the stored password to a server that could ask for it."""


class DatabaseChange:
    """A request to add or edit a database. `errors` has the reasons to refuse it, by setting.

    Omitted settings and blank secrets stay as they are. A new database without `name` is named as on its
    server. With the name of an imported database that has no URL, it becomes that database. A tunnel without
    a key gets a new one. `may_reuse_password` is false for a remote user who did not enter the password.

    A caller that changes `storage` must pass the instance's `default_storage`. A storage that ends the
    backups' encryption is refused, unless `accept` in `given` has that risk.

    Use it in a transaction. Raise `Forbidden` or `ServiceError` if `by` may not make the change.
    """

    def __init__(
        self,
        database: Database,
        given: Mapping[str, Any],
        *,
        by: User,
        may_reuse_password: bool = True,
        default_storage: Storage | None = None,
    ) -> None:
        require_role(by, Role.ADMIN)
        self.is_new = database._state.adding
        if self.is_new:
            require_all_databases(by, "add databases")
            if by.pk != database.user_id and not by.is_superuser:
                raise ServiceError("Only a pgbr superuser can add a database for another user.")
        given = {name: value for name, value in given.items() if name not in SECRETS or value.strip()}
        self.accept = given.pop("accept", ())
        self.database = _row_to_add(database, given) if self.is_new else database
        self.by = by
        self.errors: dict[str, InvalidValue] = {}
        self.before: dict[str, Any] = public_settings(self.database) | dict.fromkeys(SECRETS)
        for name in SECRETS:
            with suppress(CannotDecrypt):  # It stays None, and can be replaced.
                self.before[name] = read_secret(self.database, name)
        self.after = self.before | {name: self._clean(name, value) for name, value in given.items()}
        # An unchanged secret counts too, because accepting it would confirm a guess.
        if self.changed & {*CONNECTION, "storage", *DISCOVERY} or given.keys() & SECRETS:
            require_full_access(by)
        self._complete_keys(given)
        self._choose_tls_mode(given)
        dbname = self._check_connection()
        if not (self.is_new or UNENCRYPTED in self.accept):
            self._check_encryption(default_storage)
        if not may_reuse_password and self._is_other_ssh_server():
            message = "The stored password is not sent through another SSH server. Give the URL again."
            self.errors.setdefault("url", PasswordNeeded("url", message))
        if self.after["ssh"] and not self.after["ssh_host_key"]:
            self._refuse("ssh_host_key", f"Enter the fingerprint of the server's key. {FINGERPRINT_HINT}")
        self._check_name(dbname if self.is_new and "name" not in given else None)

    @property
    def changed(self) -> set[str]:
        return {name for name, value in self.after.items() if value != self.before[name]}

    def save(self) -> Database:
        """Save the row and record that in Activity, unless nothing changes. Raise the first of `errors`.

        For an existing database, call `jobs.pitr.setup.connection_changes.save_database` instead.
        """
        row, changed = self.database, self.changed
        if not (changed or self.is_new):
            return row
        if self.errors:
            raise next(iter(self.errors.values()))
        columns = self._set_columns()
        try:
            with transaction.atomic():
                row.save(force_insert=row._state.adding, update_fields=None if self.is_new else columns)
        except IntegrityError:  # A concurrent request took the name.
            raise Conflict(NAME_TAKEN.format(row.name)) from None
        if self.is_new:
            record_action(self.by, "add", row)
            return row
        if changed & {"url", "ssh", "max_parallel"}:
            update_queued_dumps(row)
        effects = []
        if "storage" in changed and row.schedules.filter(storages=None).exists():
            effects.append(f"changed the storage that schedules of the database {row.name!r} write to")
        detail = diff_fields(self.before, self.after, shown=AUDITED) | accepted_risks(self.accept)
        record_action(self.by, "change", row, effects=effects, **detail)
        return row

    def _refuse(self, name: str, message: str) -> None:
        self.errors.setdefault(name, InvalidValue(name, message))

    def _clean(self, name: str, value: Any) -> Any:
        try:
            if name == "name":
                refuse_url_as_name(value, self.before[name])
            return value if value == self.before[name] else _normalize(name, value)
        except (InvalidValue, InvalidSshSetting) as error:
            self._refuse(name, str(error))
            return value

    def _complete_keys(self, given: Mapping[str, Any]) -> None:
        """Generate a tunnel's missing key, and drop the keys of a removed tunnel or client certificate."""
        values = self.after
        if not values["client_certificate"] and "client_key" not in given:
            values["client_key"] = ""
        if values["ssh"]:
            if values["ssh_key"] == "":
                values["ssh_key"] = generate_private_key()
        elif any(given.get(name, "").strip() for name in TUNNEL):
            self._refuse("ssh", NEEDS_SSH_SERVER)
        else:
            values.update(dict.fromkeys(TUNNEL, ""))

    def _choose_tls_mode(self, given: Mapping[str, Any]) -> None:
        """Use the stricter of the old TLS mode and the one that a changed URL or certificate asks for.

        The field `sslmode` overrides both. It is cleared for a stricter mode, and set to keep an old one.
        """
        if "sslmode" in given or self.is_new:
            return
        old_mode = self._requested_mode(self.before)
        new_mode = self._requested_mode(self.after)
        stored = self.before["sslmode"]
        if new_mode == old_mode:
            return
        if STRICTNESS[new_mode] > STRICTNESS[stored or old_mode]:
            self.after["sslmode"] = ""
        elif not stored and old_mode in SECURE_MODES and not _mode_in_url(self.after["url"]):
            self.after["sslmode"] = old_mode

    def _requested_mode(self, values: Mapping[str, Any]) -> str:
        """Return the TLS mode that a URL has or its certificates imply, or ""."""
        certificates = {name: values[name] or "" for name in (*CERTIFICATES, "client_key")}
        try:
            found = parse_connection(values["url"] or "", owner=self.database.user, **certificates)
        except InvalidConninfo:
            return _mode_in_url(values["url"])
        return found.options.get("sslmode", "")

    def _check_encryption(self, default_storage: Storage | None) -> None:
        if "storage" not in self.changed:
            return
        old = self.before["storage"] or default_storage
        new = self.after["storage"] or default_storage
        if old and old.seal_to and not (new and new.seal_to):
            self.errors["storage"] = EncryptionWouldEnd("storage", f"New backups of {self.before['name']!r}")

    def _check_name(self, default: str | None) -> None:
        others = Database.objects.filter(user_id=self.database.user_id).exclude(pk=self.database.pk)
        name = self.after["name"]
        if default is not None:
            self.after["name"] = unique_name(default, set(others.values_list("name", flat=True)))
        elif not name or len(name) > MAX_NAME_LENGTH or not name.isprintable():
            self._refuse("name", f"A database needs a name of 1 to {MAX_NAME_LENGTH} printable characters.")
        elif others.filter(name=name).exists():
            self._refuse("name", NAME_TAKEN.format(name))

    def _check_connection(self) -> str:
        """Record the first error in the connection settings. Without one, return the name on the server."""
        values = {name: self.after[name] for name in CONNECTION}
        if self.errors.keys() & CONNECTION:
            return ""
        try:  # `name` is the setting that each step checks.
            for name in SECRETS:
                if values[name] is None:
                    read_secret(self.database, name)
            name = "ca_certificate"
            validate_pem(values[name], "", "")
            name = "client_key"
            validate_pem("", values["client_certificate"], values[name])
            name = "url"
            if values["ssh"] and not values["ssh_host_key"]:
                values["ssh_host_key"] = UNCONFIRMED_HOST_KEY
            if values["url"]:
                found = parse_connection(owner=self.database.user, **values)
                if not _mode_in_url(values["url"]):  # Workers of 1.5.0 do not know the implied mode.
                    self.after["sslmode"] = values["sslmode"] or found.options.get("sslmode", "")
                return found.dbname
            if values["ssh"]:
                self._refuse(name, "An SSH tunnel needs the URL of the database behind it.")
        except CannotDecrypt as error:
            self._refuse(name, f"{error} You can also replace the key." if name == "ssh_key" else str(error))
        except InvalidClientCertificate as error:
            self._refuse("client_certificate", str(error))
        except InvalidConninfo as error:
            self._refuse(name, str(error))
        return ""

    def _is_other_ssh_server(self) -> bool:
        """Return whether a tunnel is added or leads to another SSH server, which could pose as PostgreSQL."""
        before, after = (values["ssh"].rpartition("@")[2] for values in (self.before, self.after))
        return after not in ("", before)

    def _set_columns(self) -> list[str]:
        """Copy the settings to the row, and return the columns to save.

        Columns that workers write are reset only if the change outdates them.
        """
        values, changed = self.after, self.changed
        set_connection(self.database, **{name: values[name] for name in CONNECTION})
        columns = {name: values[name] for name in ("name", "storage", "protected", "target_only", "watch")}
        for name, (column, unit, *_) in LIMITS.items():
            limit = values[name]
            columns[column] = round(limit * unit) if limit else limit
        columns["watch_include"] = values["include"]
        columns["watch_exclude"] = values["exclude"]
        columns["watch_schedule_id"] = values["schedule"] or None
        if changed & {"url", *TUNNEL}:
            columns["facts"] = columns["checked_at"] = None
        if changed & {"url", "ssh"}:
            columns["watched"] = None
        if changed & {"url", "ssh", *DISCOVERY}:
            columns["watched_at"] = None  # The next scan is due immediately.
        for column, value in columns.items():
            setattr(self.database, column, value)
        to_save = list(columns)
        for name in CONNECTION:
            if name in SECRETS:
                to_save.append(f"sealed_{name}")
            else:
                to_save.append(name)
        return to_save


def require_full_access(by: User) -> None:
    """Refuse a token that is limited to some databases. It must not reach other databases or storages."""
    require_all_databases(by, "change a database's connection, storage or auto-discovery")


def public_settings(database: Database) -> dict[str, Any]:
    """Return a database's settings in their normal form, without the secrets."""
    plain = ("name", "sslmode", "ssh", "ssh_host_key", "storage", "protected", "target_only", "watch")
    return {
        **{name: getattr(database, name) for name in plain},
        **{name: _normalize(name, getattr(database, name)) for name in CERTIFICATES},
        **{name: _in_units(getattr(database, column), unit) for name, (column, unit, *_) in LIMITS.items()},
        "include": _patterns(database.watch_include),
        "exclude": _patterns(database.watch_exclude),
        "schedule": str(database.watch_schedule_id or ""),
    }


def read_secret(database: Database, name: str) -> str:
    """Return one of `SECRETS` in its normal form, or "" if it is unset. Raise `CannotDecrypt`."""
    what = f"The {SECRETS[name]} of the database {database.name!r}"
    text = without_marker(decrypt(getattr(database, f"sealed_{name}"), what))
    return _normal_pem(text) if name == "client_key" else text


def unique_name(preferred: str, taken: set[str]) -> str:
    """Return a printable name of at most 100 characters, based on `preferred` and not in `taken`."""
    shown = "".join(letter if letter.isprintable() else "_" for letter in preferred).strip()
    name, number = shown[:MAX_NAME_LENGTH].strip(), 1
    while name in taken:
        number += 1
        suffix = f"-{number}"
        name = shown[: MAX_NAME_LENGTH - len(suffix)].strip() + suffix
    return name


def _row_to_add(new: Database, given: Mapping[str, Any]) -> Database:
    """Return the locked imported database that gets the given URL, or else `new`."""
    name, url = given.get("name", "").strip(), given.get("url", "").strip()
    imported = Database.objects.select_for_update(no_key=True).filter(user_id=new.user_id, sealed_url="")
    if url and name.isprintable() and (found := imported.filter(name=name).first()):
        return found
    own_id = metadata_database.REGISTRATION_ID  # By this id, pgbr recognizes its own backups.
    if url == metadata_database.PLACEHOLDER_URL and not Database.objects.filter(pk=own_id).exists():
        new.pk = own_id
    return new


def _normalize(name: str, value: Any) -> Any:
    """Return a setting's normal form. Raise `InvalidValue` or `InvalidSshSetting`."""
    if name in TUNNEL:
        return str(TUNNEL[name](value)) if value.strip() else ""
    if name in CERTIFICATES:  # Drop the key of a combined PEM file. A lone key stays, and is refused.
        return _normal_pem(without_private_keys(value)) or _normal_pem(value)
    if name == "client_key":
        return _normal_pem(value)
    if name in LIMITS and value is not None:
        _, unit, least, most = LIMITS[name]
        if not least <= value <= most:
            bound = f"less than or equal to {most}" if value > most else f"greater than or equal to {least}"
            raise InvalidValue(name, f"Ensure this value is {bound}.")
        return _in_units(round(value * unit), unit)
    if name in ("include", "exclude"):
        found = list(dict.fromkeys(line.strip() for line in "\n".join(value).splitlines() if line.strip()))
        if len(found) > MAX_PATTERNS or any(len(one) > MAX_PATTERN_LENGTH for one in found):
            limits = f"{MAX_PATTERNS} patterns of up to {MAX_PATTERN_LENGTH} characters"
            raise InvalidValue(name, f"Enter at most {limits} each.")
        return found
    return value.strip() if isinstance(value, str) else value


def _mode_in_url(url: str | None) -> str:
    try:
        return parse_url(url or "", trusted=True).get("sslmode", "")
    except InvalidConninfo:
        return ""


def _patterns(stored: object) -> list[str]:
    return list(map(str, stored)) if isinstance(stored, list) else []


def _normal_pem(text: str) -> str:
    return text.replace("\r\n", "\n").strip()  # Browsers submit CRLF.


def _in_units(amount: int | None, unit: int) -> float | None:
    """Convert a stored limit to a larger unit without rounding. A whole number stays an int."""
    if amount is None:
        return None
    return amount / unit if amount % unit else amount // unit
