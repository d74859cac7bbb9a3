"""The form for a database: its connection and auto-discovery. The URL and keys are write-only."""

from __future__ import annotations

from typing import Any

from django import forms
from django.contrib.auth.models import User
from django.utils.html import format_html

from dashboard.pages.common.base import TypedModelForm, current_user
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.secret_inputs import NO_AUTOFILL_ATTRS
from dashboard.pages.common.setting_fields import UnencryptedBox, setting_field, setting_text
from dashboard.pages.common.ssh_fields import KeptInput, KeptPasswordInput, KeptTextarea
from dashboard.pages.databases.tunnel_fields import TunnelFields
from dashboard.resources.databases import SETTING_NAMES, DatabaseSettings
from jobs.catalog.storages import find_default_storage, lacks_default, usable_storages
from jobs.connections.conninfo import conninfo_for
from jobs.databases.editing import (
    CERTIFICATES,
    LIMITS,
    DatabaseChange,
    PasswordNeeded,
    public_settings,
    read_secret,
)
from jobs.models import Database
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection import url
from pgbr.postgres.client.connection.user_input import PARTS, build_url, is_connection_string, read_connection
from pgbr.postgres.client.errors import InvalidConninfo
from schedules.auto_discovery import schedule_choices

EXAMPLE_URL = "postgresql://user:password@host:5432/dbname"
KEY_HELP = "The client certificate's private key in PEM format. It is stored encrypted and never shown again."
STORED_KEY_HELP = "A key is stored. Leave blank to keep it."
PASSWORD_AGAIN = (
    "Enter the password again, or the whole URL. "  # noqa: S105
    "The stored one is not sent to another host, port or SSH server."
)
# Maps form field names to connection parameter names.
CONNECTION_PARAMS = {
    "host": "host",
    "port": "port",
    "dbname": "dbname",
    "login": "user",
    "password": "password",
}
CONNECTION_FIELDS: list[Any] = list(CONNECTION_PARAMS)
PATTERN_FIELDS = ("include", "exclude")
# The label and help of each field that the admin builds from a column.
COLUMN_TEXTS = {
    column: setting_text(DatabaseSettings, SETTING_NAMES.get(column, column))
    for column in ("sslmode", *CERTIFICATES, "storage", "target_only", "protected", "max_parallel", "watch")
}


def _part_field(label: str, help_text: str = "", **attributes: str) -> forms.CharField:
    line = forms.TextInput(NO_AUTOFILL_ATTRS | {"class": "vTextField"} | attributes)
    return forms.CharField(label=label, required=False, help_text=help_text, widget=line)


class ConnectionFields(forms.Form):
    connection_notes: tuple[str, ...] = ()  # Remarks about the submitted URL, set by `submitted_url`.

    url = forms.CharField(label="URL", required=False, widget=KeptInput({"placeholder": EXAMPLE_URL}))
    host = _part_field("Host", "Host name or IP address. You can also paste a full URL here.")
    port = _part_field("Port", inputmode="numeric", placeholder="5432")
    dbname = _part_field("Database", "Database name on the server. Default: the user name.")
    login = _part_field("User", "The PostgreSQL role that pgbr connects as.")
    password = forms.CharField(
        label="Password",
        required=False,
        strip=False,
        widget=KeptPasswordInput(),
        help_text="Enter it without percent-encoding. It is stored encrypted and never shown again.",
    )

    def submitted_url(self, stored: str, owner: User) -> str:
        """Return the submitted connection as one URL, or "" if nothing was entered.

        Individual fields override the corresponding parts of the submitted URL or, if there is none, of
        `stored`. Raise `InvalidConninfo` if the fields cannot be merged into that URL.
        """
        text = str(self.cleaned_data.get("url") or "")
        entered = {param: self.cleaned_data.get(name, "") for name, param in CONNECTION_PARAMS.items()}
        parts = {param: value for param, value in entered.items() if value}
        if not text and is_connection_string(parts.get("host", "")):
            text = parts.pop("host")
        found = read_connection(text, password_follows="password" in parts)
        pasted, self.connection_notes = found.url, found.notes
        if not parts:
            return pasted
        base = pasted or stored
        if not base:
            for name in ("host", "login"):
                if CONNECTION_PARAMS[name] not in parts:
                    self.add_error(name, "This field is required unless you enter a URL.")
            return "" if self.errors else build_url(parts)
        return _merge_url_parts(base, parts, owner)


def _patterns_field(setting: str) -> forms.CharField:
    text = setting_text(DatabaseSettings, setting)
    text["help_text"] += " Enter one per line."
    return forms.CharField(required=False, widget=forms.Textarea({"rows": 3, "spellcheck": "false"}), **text)


class WatchFields(forms.Form):
    include = _patterns_field("discovery.include")
    exclude = _patterns_field("discovery.exclude")
    schedule = forms.ChoiceField(required=False, **setting_text(DatabaseSettings, "discovery.schedule"))


class DatabaseForm(TypedModelForm[Database], ConnectionFields, TunnelFields, WatchFields):
    owner: User  # The current or future owner of the database, set by the admin class.
    change: DatabaseChange  # What a valid form saves.

    client_key = forms.CharField(label="Client key", required=False, widget=KeptTextarea())
    max_minutes = setting_field(DatabaseSettings, "time_limit_minutes")
    max_rate = setting_field(DatabaseSettings, "bandwidth_limit_mb")
    accept = UnencryptedBox()

    class Meta:
        model = Database
        fields = ["name", *COLUMN_TEXTS]
        labels = {name: text["label"] for name, text in COLUMN_TEXTS.items()}
        help_texts = {name: text["help_text"] for name, text in COLUMN_TEXTS.items()}
        help_texts["name"] = "A unique display name in pgbr. Default: the database's name on the server."
        widgets = {"name": forms.TextInput({"class": "vTextField", "autocomplete": "off"})}

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.instance.user = self.owner
        stored = public_settings(self.instance)
        self.initial.update({name: stored[name] for name in (*LIMITS, "schedule")})
        self.initial.update({name: "\n".join(stored[name]) for name in PATTERN_FIELDS})
        self.fields["name"].required = not self.instance._state.adding
        self.fields["url"].help_text = self._url_help()
        self.fields["client_key"].help_text = STORED_KEY_HELP if self.instance.sealed_client_key else KEY_HELP
        self._set_storage_choices()
        self.fields["schedule"].choices = [  # type: ignore[attr-defined]
            ("", "None (add without a schedule)"),
            *schedule_choices(self.owner),
        ]
        self.init_tunnel_fields(self.instance)
        if (
            self.data.get("ssh")
            and not self.data.get("url")
            and is_connection_string(self.data.get("host", ""))
        ):
            # Confirming the host key shows the form again, and the host field would reveal the password.
            self.data["url"], self.data["host"] = self.data["host"], ""  # type: ignore[index]

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        # Only edited fields count, so that defaults do not replace an imported database's settings.
        known = {*public_settings(self.instance), "client_key", "accept"}
        edited = known.intersection(self.changed_data, values)
        given = {name: [values[name]] if name in PATTERN_FIELDS else values[name] for name in edited}
        if not given.get("name"):
            given.pop("name", None)
        is_entered = bool(
            values.get("url") or values.get("password") or is_connection_string(values.get("host", ""))
        )
        given["ssh_key"] = self.submitted_key()
        try:
            given["url"] = self._new_url(has_password=is_entered)
        except (InvalidConninfo, CannotDecrypt) as error:
            self.add_error(self._error_field(), str(error))
        if not self.errors:
            by = current_user(self.request)
            self.change = DatabaseChange(
                self.instance,
                given,
                by=by,
                may_reuse_password=is_entered,
                default_storage=find_default_storage(),
            )
            self._show_errors()
        return values

    def full_clean(self) -> None:
        super().full_clean()
        # The admin copies fields to columns of the same name, but only `change` may change the tunnel.
        for column, value in self.stored_tunnel.items():
            setattr(self.instance, column, value)
        if self.errors:
            self.forget_unneeded_secrets()

    def _new_url(self, *, has_password: bool) -> str:
        """Return the new URL, or "" if none was entered. Raise `InvalidConninfo` or `CannotDecrypt`."""
        stored = "" if self.cleaned_data.get("url") else read_secret(self.instance, "url")
        found = self.submitted_url(stored, self.owner)
        if not found and self.instance._state.adding and not self.errors.keys() & CONNECTION_FIELDS:
            raise InvalidConninfo(f"Enter a host and user, or a connection URL such as {EXAMPLE_URL}")
        if found and stored and not has_password and _moves_password(stored, found):
            self.add_error("password", PASSWORD_AGAIN)
        return found

    def _show_errors(self) -> None:
        """Add the errors of `change` to the fields. A blank host key is fetched once all else is valid."""
        errors = self.change.errors
        for name, error in errors.items():
            if isinstance(error, PasswordNeeded):
                self.add_error("password", PASSWORD_AGAIN)
            elif name != "ssh_host_key":
                self.add_error(self._error_field() if name == "url" else name, with_labels(str(error)))
            elif len(errors) == 1:
                self.ask_for_host_key(self.change.after["ssh"])

    def _error_field(self) -> str | None:
        """Return the field to attach a connection error to, or None for a non-field error.

        This is the first connection field that was filled in, or the URL field if no URL is stored yet.
        """
        typed: list[str] = [
            name for name in ("url", *CONNECTION_FIELDS) if self.data.get(self.add_prefix(name))
        ]
        if typed:
            return typed[0]
        return None if self.instance.sealed_url else "url"

    def _url_help(self) -> str:
        """Return the URL field's help text, escaped because the admin renders help texts as HTML."""
        if not self.instance.sealed_url:
            return (
                "Accepts postgres://…, JDBC and .NET strings, a psql command, or a line from an .env file. "
                "It is stored encrypted, and the password is never shown again."
            )
        try:
            masked = conninfo_for(self.instance).masked()
        except (CannotDecrypt, InvalidConninfo) as error:
            return format_html("{} Enter the URL again.", str(error))
        kept = "Leave blank to keep it. To change only one part, open “Or enter host, user and password”."
        return format_html("Currently <code>{}</code>. {}", masked, kept)

    def _set_storage_choices(self) -> None:
        field = self.fields["storage"]
        assert isinstance(field, forms.ModelChoiceField)  # noqa: S101
        field.queryset = usable_storages(self.owner)
        default = find_default_storage()
        unnamed = "None" if lacks_default() else "Default storage"
        field.empty_label = f"Default ({default.name})" if default else unnamed
        for link in ("can_add_related", "can_change_related", "can_delete_related", "can_view_related"):
            setattr(field.widget, link, False)


def _moves_password(stored: str, merged: str) -> bool:
    """Return whether merging the fields into a stored URL carried its password over to another server."""
    old, new = (url.parse_url(each, trusted=True) for each in (stored, merged))
    is_moved = any(old.get(name) != new.get(name) for name in ("host", "hostaddr", "port"))
    return bool(old.get("password")) and is_moved


def _merge_url_parts(base: str, parts: dict[str, str], owner: User) -> str:
    before = url.parse_url(base, trusted=owner.is_superuser)
    values = before | parts
    if "host" in parts:
        values.pop("hostaddr", None)
        if "port" not in parts:
            values["port"] = _kept_ports(before, parts["host"])
    elif "hostaddr" in values and not values.get("host"):
        raise InvalidConninfo("The stored URL specifies the server with hostaddr. Enter the full URL again.")
    options: dict[str, Any] = {name: value for name, value in values.items() if name not in PARTS}
    return build_url(values, options)


def _kept_ports(before: dict[str, str], hosts: str) -> str:
    """Return the ports for a new list of hosts. Each keeps its own, or takes that of the one it replaces."""
    old_hosts = before.get("host", "").split(",")
    old_ports = before.get("port", "").split(",")
    ports = []
    for position, host in enumerate(map(str.strip, hosts.split(","))):
        index = old_hosts.index(host) if host in old_hosts else position
        ports.append(old_ports[min(index, len(old_ports) - 1)])
    return ",".join(ports)
