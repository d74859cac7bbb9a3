"""The part of the database form that sets up an SSH tunnel."""

from __future__ import annotations

from typing import Any

from django import forms
from django.http import HttpRequest

from jobs.admin.common import ssh_fields
from jobs.crypto.fernet import CannotDecrypt
from jobs.models import Database
from jobs.secrets import decrypt
from jobs.util.ssh.host_keys import FINGERPRINT_HINT
from jobs.util.ssh.keys import generate_private_key

TUNNEL_FIELDS: list[Any] = ["ssh", "ssh_login", "ssh_key", "ssh_host_key"]
KEEP, GENERATE, PASTE = "keep", "generate", "key"
KEY_SOURCES = [
    (KEEP, "Keep the stored key"),
    (GENERATE, "Generate a new key"),
    (PASTE, "Paste a private key"),
]
NEEDS_SERVER = "An SSH key or host key needs an SSH server (USER@HOST[:PORT])."


class TunnelFields(forms.Form):
    request: HttpRequest | None = None  # Set by the admin class. Without it, the form contacts no server.
    generates_key = False  # Whether saving creates a key, which the SSH server cannot know yet.

    ssh = ssh_fields.SshAddressField(
        help_text="The bastion through which pgbr connects. The database's host is then as seen from this "
        "server. Leave blank to connect directly."
    )
    ssh_login = forms.ChoiceField(
        label="Authentication",
        choices=KEY_SOURCES,
        required=False,
        help_text="After saving, this page shows the line to add to the server's authorized_keys.",
    )
    ssh_key = ssh_fields.SshKeyField()
    ssh_host_key = ssh_fields.HostKeyField()

    def init_tunnel_fields(self, database: Database) -> None:
        self.stored_tunnel = {"ssh": database.ssh, "ssh_host_key": database.ssh_host_key}
        self.initial.update(self.stored_tunnel, ssh_login=KEEP if database.ssh else GENERATE)
        if database.ssh:
            hint = "The confirmed fingerprint. If the server's key was replaced, clear this field and save."
            self.fields["ssh_host_key"].help_text = hint
        else:
            self.fields["ssh_login"].choices = KEY_SOURCES[1:]  # type: ignore[attr-defined]
        ssh_fields.keep_secrets(self, self.request)
        if self.is_bound:
            self.data = self.data.copy()  # type: ignore[attr-defined]
            submitted: Any = self.data
            # A request without these fields must not remove the tunnel.
            for name, value in self.stored_tunnel.items():
                submitted.setdefault(name, value)
            submitted.setdefault("ssh_login", PASTE if self["ssh_key"].data else self.initial["ssh_login"])

    def tunnel_arguments(self, database: Database) -> dict[str, str]:
        """Return the tunnel as keyword arguments for `set_connection`, or add errors to its fields.

        The host key is blank if the user has yet to confirm it.
        """
        values, none = self.cleaned_data, {"ssh": "", "ssh_key": "", "ssh_host_key": ""}
        if self.errors.keys() & set(TUNNEL_FIELDS):
            return none
        if not values["ssh"]:
            if values["ssh_key"] or values["ssh_host_key"] not in ("", self.stored_tunnel["ssh_host_key"]):
                self.add_error("ssh", NEEDS_SERVER)
            values["ssh_host_key"] = ""
            return none
        key = self._private_key(database, values["ssh_login"] or self.initial["ssh_login"])
        return {"ssh": values["ssh"], "ssh_key": key, "ssh_host_key": values["ssh_host_key"]} if key else none

    def ask_for_host_key(self, address: str) -> None:
        """Add the error that asks the user to confirm or enter the server's fingerprint."""
        if self.request is None:
            self.add_error("ssh_host_key", f"Enter the fingerprint of the server's key. {FINGERPRINT_HINT}")
            return
        ssh_fields.offer_host_key(self, address)
        before, offered = self.stored_tunnel["ssh_host_key"], self.fields["ssh_host_key"].widget.offered
        if before and offered not in ("", before):
            self.add_error("ssh_host_key", f"It differs from the key that was confirmed before, {before}.")

    def forget_unneeded_secrets(self) -> None:
        """Keep an invalid form's secrets in the session only if they are valid and there is a tunnel."""
        for name, field in self.fields.items():
            if isinstance(field.widget, ssh_fields.KeptSecret) and (
                name in self.errors or not self["ssh"].data
            ):
                field.widget.request = None

    def _private_key(self, database: Database, source: str) -> str:
        if source == GENERATE:
            self.generates_key = True
            return generate_private_key()
        if source == PASTE:
            if not (key := str(self.cleaned_data["ssh_key"])):
                self.add_error("ssh_key", "Paste a private key, or let pgbr generate one.")
            return key
        try:
            return decrypt(database.sealed_ssh_key, f"The SSH key of the database {database.name!r}")
        except CannotDecrypt as error:
            self.add_error("ssh_login", f"{error} You can also replace the key.")
            return ""
