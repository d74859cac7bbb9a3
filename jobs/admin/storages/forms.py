"""The form for a storage. Its key, password or token is write-only."""

from __future__ import annotations

import posixpath
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from django import forms
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError
from django.http import HttpRequest

from jobs.admin.common import ssh_fields
from jobs.admin.common.secret_inputs import NO_AUTOFILL_ATTRS, password_input
from jobs.admin.common.views import form_changes
from jobs.admin.storages.fields import (
    ALL_FIELDS,
    COMMON_FIELDS,
    FIELDS_BY_KIND,
    MODEL_FIELDS,
    SECRET_FIELDS,
    SHARED_COLUMNS,
    may_use_host,
    stored_values,
)
from jobs.admin.storages.providers import (
    DEFAULT_REGION,
    OTHER,
    PLACEHOLDER,
    PROVIDERS,
    REGION_PLACEHOLDER,
    detect_provider,
)
from jobs.audit import record_action
from jobs.crypto.fernet import CannotDecrypt
from jobs.models import BackupCopy, Storage, Upload
from jobs.models.pitr import PitrServer, WalFile
from jobs.models.storage import StorageKind
from jobs.pgtools.connection.tls import validate_pem
from jobs.pgtools.errors import InvalidConninfo
from jobs.secrets import decrypt, encrypt
from jobs.storage.azure.credentials import Credentials, InvalidSetting, parse_credentials
from jobs.storage.sftp.transport import is_private_key
from jobs.util.pasted import remove_invisible
from jobs.util.ssh.address import parse_address
from jobs.util.ssh.host_keys import FINGERPRINT_HINT
from jobs.util.ssh.keys import generate_private_key
from jobs.util.text import pluralize
from pgbr import s3_options

if TYPE_CHECKING:
    StorageModelForm = forms.ModelForm[Storage]
else:
    StorageModelForm = forms.ModelForm

# Fields whose old and new values are recorded in the audit log.
AUDITED_FIELDS = set(ALL_FIELDS) - {"access_key_id", "ca_certificate", *SECRET_FIELDS}
# The columns that define where objects are stored. A copy records only its storage and key, so these must not
# change while the storage holds objects.
LOCATION_FIELDS = ("kind", "folder", "endpoint", "bucket", "ssh")
TEXT_FIELDS = ("name", "folder", "sftp_folder", "region", "bucket", "prefix", "access_key_id")
SECRET_FIELD_BY_KIND: dict[str, str] = {StorageKind.S3: "secret", StorageKind.AZURE: "azure_secret"}
MAX_ENDPOINT_CHARS = 500
REQUIRED = "This field is required."
KEEP_STORED_HELP = "A secret access key is stored. Leave blank to keep it."
NEW_STORAGE_HELP = "Encrypted at rest and never displayed again."
KEEP, GENERATE, PASTE, PASSWORD = "keep", "generate", "key", "password"
SSH_LOGINS = [
    (KEEP, "Keep the stored key or password"),
    (GENERATE, "Generate a new key"),
    (PASTE, "Paste a private key"),
    (PASSWORD, "Enter a password"),
]


def _text_field(label: str, help_text: str, max_length: int) -> forms.CharField:
    widget = forms.TextInput(NO_AUTOFILL_ATTRS | {"class": "vTextField"})
    return forms.CharField(
        label=label, help_text=help_text, max_length=max_length, required=False, widget=widget
    )


class ProviderSelect(forms.Select):
    """A select whose options carry their presets as data attributes, for `storage.js`."""

    def create_option(self, name: str, value: Any, *args: Any, **kwargs: Any) -> dict[str, Any]:
        option = super().create_option(name, value, *args, **kwargs)
        if provider := PROVIDERS.get(value):
            option["attrs"] |= {
                "data-endpoint": provider.endpoint,
                "data-example-endpoint": provider.example_endpoint,
                "data-region": provider.default_region,
                "data-example": provider.region,
                "data-path-style": "true" if provider.path_style else "false",
                "data-max-parts": provider.max_parts or "",
                "data-note": provider.note,
            }
        return option


class ProviderField(forms.ChoiceField):
    """A choice of provider. It is not stored, so it never counts as a change."""

    def __init__(self, **kwargs: Any) -> None:
        names = [(key, provider.name) for key, provider in PROVIDERS.items()]
        super().__init__(choices=[("", "Select a provider"), *names], required=False, **kwargs)

    def has_changed(self, initial: Any, data: Any) -> bool:
        return False


class EndpointField(forms.URLField):
    """A URL field that rejects a preset's placeholder by name, instead of as an invalid URL."""

    def clean(self, value: Any) -> Any:
        if found := PLACEHOLDER.search(str(value or "")):
            fix = "Enter the region" if found[0] == REGION_PLACEHOLDER else "Replace it with your own value"
            raise ValidationError(f"The endpoint still contains the placeholder {found[0][:40]}. {fix}.")
        return super().clean(value)


class StorageForm(StorageModelForm):
    """One form for all types of storage. The fields of the types that are not selected are ignored."""

    owner: User | None  # Set by the admin class. None means that the instance owns the storage.
    request: HttpRequest | None = None  # Set only by the admin class. Without it, no server is contacted.

    provider = ProviderField(widget=ProviderSelect, help_text="Fills in the settings for this provider.")
    # The provider whose preset the form already reflects. Without JavaScript, it differs from `provider`.
    applied_provider = ProviderField(widget=forms.HiddenInput)
    endpoint = EndpointField(
        required=False,
        assume_scheme="https",
        max_length=MAX_ENDPOINT_CHARS,
        widget=forms.URLInput({"class": "vURLField", "placeholder": "https://s3.example.com"}),
        help_text="The URL of the S3 API, without the bucket name. Leave blank for Amazon S3.",
    )
    secret = forms.CharField(label="Secret access key", required=False, widget=password_input())
    storage_class = forms.CharField(
        required=False,
        widget=forms.Select(
            choices=[("", "The bucket's default"), *((name, name) for name in s3_options.STORAGE_CLASSES)]
        ),
        help_text="Applies to new files. Classes that cannot be read at once are not offered.",
    )

    ssh = ssh_fields.SshAddressField(help_text="The account and host of the SFTP server.")
    sftp_folder = _text_field(
        "Path on the server", "A directory, either absolute or relative to the account's home.", 4096
    )
    ssh_login = forms.ChoiceField(label="Authentication", choices=SSH_LOGINS, required=False)
    ssh_key = ssh_fields.SshKeyField()
    ssh_password = forms.CharField(
        label="SSH password", required=False, widget=ssh_fields.KeptPasswordInput, help_text=NEW_STORAGE_HELP
    )
    ssh_host_key = ssh_fields.HostKeyField()

    azure_secret = forms.CharField(
        label="Key or SAS token",
        required=False,
        widget=password_input(),
        help_text=f"An account key, a SAS token, a SAS URL or a connection string. {NEW_STORAGE_HELP}",
    )
    azure_account = _text_field("Account", "Leave blank if you entered a connection string or SAS URL.", 255)
    azure_container = _text_field("Container", "Leave blank if you entered the container's SAS URL.", 255)
    azure_endpoint = _text_field(
        "Blob service URL", "Default: https://ACCOUNT.blob.core.windows.net", MAX_ENDPOINT_CHARS
    )

    class Meta:
        model = Storage
        fields = MODEL_FIELDS
        help_texts = {
            "folder": "An absolute path that exists on every host that runs a worker or the web server.",
            "bucket": "pgbr creates a missing bucket if the access key has permission to do so.",
            "instance_credentials": (
                "Use the IAM role or AWS_ variables of the hosts that run pgbr, instead of an access key. "
                "The endpoint receives their session token."
            ),
            "prefix": "A path inside the storage under which pgbr stores its files. Default: its root.",
            "kms_key_id": (
                "The ID, ARN or alias of the key that S3 encrypts new files with (SSE-KMS). Default: the "
                "bucket's encryption."
            ),
            "force_path_style": (
                "Address the bucket as endpoint/bucket instead of bucket.endpoint. Most providers other "
                "than Amazon S3 require this."
            ),
            "max_parts": (
                "The provider's limit for multipart uploads. A lower limit needs larger parts and more "
                "memory. Default: 1,000 for Scaleway, otherwise 10,000."
            ),
            "ca_certificate": (
                "The private CA that signed the endpoint's certificate, in PEM format. The system's CAs are "
                "always trusted."
            ),
        }
        labels = {
            "kind": "Type",
            "folder": "Directory",
            "access_key_id": "Access key ID",
            "force_path_style": "Path-style addressing",
        }
        widgets = {
            "folder": forms.TextInput({"class": "vLargeTextField"}),
            "ca_certificate": forms.Textarea({"class": "vLargeTextField", "rows": 4, "spellcheck": "false"}),
        }

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._stored = stored_values(self.instance)  # Validation changes the instance.
        self._columns: dict[str, Any] = {}  # Values that are not simply those of the fields with their names.
        self.initial.update(self._stored)
        self.fields["secret"].help_text = NEW_STORAGE_HELP
        if self.instance.sealed_secret and (name := SECRET_FIELD_BY_KIND.get(self.instance.kind)):
            keep = KEEP_STORED_HELP if name == "secret" else "A secret is stored. Leave blank to keep it."
            self.fields[name].help_text = keep
        has_login = self.instance.kind == StorageKind.SFTP and bool(self.instance.sealed_secret)
        self.initial["ssh_login"] = KEEP if has_login else GENERATE
        self._set_choices("ssh_login", SSH_LOGINS[0 if has_login else 1 :])
        if "kind" in self.fields and not may_use_host(getattr(self, "owner", None)):
            self._set_choices("kind", [each for each in StorageKind.choices if each[0] != StorageKind.FOLDER])
        if self.instance.kind != StorageKind.S3:  # Another type's values are in the same columns.
            self.initial.update(endpoint="", bucket="", access_key_id="")
        if not self.instance.is_local:
            self.initial["folder"] = ""
        if self.instance._state.adding:
            self.initial["region"] = ""  # The model's default is wrong for most providers.
        elif self.instance.kind == StorageKind.S3:
            provider = detect_provider(self.instance.endpoint)
            self.initial.update(provider=provider, applied_provider=provider)
        ssh_fields.keep_secrets(self, self.request)
        if self.is_bound:
            self.data = self._with_preset(self.data)

    def _set_choices(self, name: str, choices: list[Any]) -> None:
        field = self.fields[name]
        assert isinstance(field, forms.ChoiceField)  # noqa: S101
        field.choices = choices

    @cached_property
    def changed_data(self) -> list[str]:
        return [name for name in super().changed_data if self._applies(name)]

    @property
    def generates_key(self) -> bool:
        """Return whether saving the valid form creates an SSH key, which the server cannot know yet."""
        return self.cleaned_data.get("ssh_login") == GENERATE

    def _applies(self, name: str) -> bool:
        return name in COMMON_FIELDS or name in FIELDS_BY_KIND.get(self.data.get("kind", ""), ())

    def _with_preset(self, submitted: Any) -> Any:
        """Return the submitted data, completed from the selected provider's preset.

        An endpoint or region that the user entered is never replaced.
        """
        data = submitted.copy()
        if "kind" not in self.fields or not data.get("kind"):
            data["kind"] = self.instance.kind
        data["ssh_login"] = data.get("ssh_login") or self.initial["ssh_login"]
        if data["kind"] == StorageKind.S3 and (provider := PROVIDERS.get(data.get("provider", ""))):
            entered = data.get("endpoint", "").strip(), data.get("region", "").strip()
            data["endpoint"], data["region"] = provider.complete(*entered)
            if data.get("applied_provider") != data["provider"]:
                data["force_path_style"] = "on" if provider.path_style else ""
                data["max_parts"] = data.get("max_parts") or provider.max_parts
                data["applied_provider"] = data["provider"]
        return data

    def clean_region(self) -> str:
        return str(self.cleaned_data["region"]) or (DEFAULT_REGION if self.instance._state.adding else "")

    def clean_name(self) -> str:
        name = str(self.cleaned_data["name"]).strip()
        if Storage.objects.filter(user=self.owner, name=name).exclude(pk=self.instance.pk).exists():
            raise ValidationError(f"A storage named {name!r} already exists.")
        return name

    def clean_prefix(self) -> str:
        return str(self.cleaned_data["prefix"]).strip().strip("/")

    def clean_storage_class(self) -> str:
        return self._parse("storage_class", s3_options.parse_storage_class)

    def clean_kms_key_id(self) -> str:
        return self._parse("kms_key_id", s3_options.parse_kms_key)

    def _parse(self, name: str, parse: Callable[[str], str]) -> str:
        try:
            return parse(self.cleaned_data[name])
        except ValueError as error:
            raise ValidationError(str(error)) from None

    def clean_sftp_folder(self) -> str:
        path = remove_invisible(self.cleaned_data["sftp_folder"]).strip()
        # SFTP servers do not expand ~, but start in the home directory.
        return posixpath.normpath(f".{path[1:]}" if path.partition("/")[0] == "~" else path) if path else ""

    def clean_ssh_password(self) -> str:
        password = str(self.cleaned_data["ssh_password"]).lstrip("\ufeff")
        if is_private_key(password):
            raise ValidationError("This is a private key. Enter it as the SSH key instead.")
        if len(password.splitlines()) > 1:
            raise ValidationError("The password has several lines. Enter only the password.")
        return password

    def clean_ca_certificate(self) -> str:
        """Return only the certificates. OpenSSL rejects some of the text that bundles have between them."""
        pem = str(self.cleaned_data["ca_certificate"])
        if not pem:
            return ""
        if "PRIVATE KEY-----" in pem:
            raise ValidationError("This contains a private key. Enter only the CA's certificate.")
        try:
            validate_pem(pem, "", "")
        except InvalidConninfo as error:
            raise ValidationError(str(error)) from error
        certificates = x509.load_pem_x509_certificates(pem.encode())
        return "".join(each.public_bytes(Encoding.PEM).decode() for each in certificates).strip()

    def clean(self) -> dict[str, Any]:
        values = super().clean() or self.cleaned_data
        self._ignore(*(name for name in self.fields if not self._applies(name)))
        if "kind" in self.errors:
            return values
        for name in TEXT_FIELDS:
            if not str(values.get(name, "")).isprintable():
                self.add_error(name, "Only printable characters are allowed.")
        kind = self.data["kind"]
        if kind != self._stored["kind"]:  # Nothing of the old type remains, above all not its secret.
            unused = [name for name in MODEL_FIELDS if not self._applies(name)]
            self._columns = {name: getattr(Storage(), name) for name in (*unused, "sealed_secret")}
        {
            StorageKind.FOLDER: self._clean_folder,
            StorageKind.S3: self._clean_s3,
            StorageKind.SFTP: self._clean_sftp,
            StorageKind.AZURE: self._clean_azure,
        }[kind](values)
        self._columns |= {column: values[name] for name, column in SHARED_COLUMNS.items() if name in values}
        is_plain_http = (values.get("endpoint") or values.get("azure_endpoint", "")).startswith("http:")
        if is_plain_http and values.get("ca_certificate"):
            self.add_error("ca_certificate", "A CA certificate requires an https:// endpoint.")
        self._validate_location_unchanged(values)
        if kind == StorageKind.SFTP and not self.errors and not values["ssh_host_key"]:
            self._ask_for_host_key(values["ssh"])
        return values

    def _ignore(self, *names: str) -> None:
        """Discard the values and errors of fields that the page hides."""
        for name in names:
            self.errors.pop(name, None)
            self.cleaned_data.pop(name, None)

    def _require(self, *names: str) -> None:
        for name in names:
            if name in self.fields and not self.cleaned_data.get(name) and name not in self.errors:
                self.add_error(name, REQUIRED)

    def _sealed_secret(self) -> str:
        return str(self._columns.get("sealed_secret", self.instance.sealed_secret))

    def _stored_secret(self) -> str:
        """Return the secret that a blank field keeps, or "" if there is none or it cannot be decrypted."""
        with suppress(CannotDecrypt):
            return decrypt(self._sealed_secret(), "")
        return ""

    def _clean_folder(self, values: dict[str, Any]) -> None:
        self._require("folder")
        if not (values.get("folder") or "/").startswith("/"):
            self.add_error("folder", "Enter an absolute path, such as /srv/backups.")

    def _clean_s3(self, values: dict[str, Any]) -> None:
        self._require("bucket")
        # Any save for another owner turns this off, so that their endpoint never gets the credentials.
        uses_host = may_use_host(self.owner) and values.get("instance_credentials", False)
        self._columns["instance_credentials"] = uses_host
        if uses_host:
            self._ignore("access_key_id", "secret")
            self._columns |= dict.fromkeys(("access_key_id", "sealed_secret"), "")
        else:
            self._require("access_key_id", *(() if self._sealed_secret() else ("secret",)))
            if values.get("secret"):
                self._columns["sealed_secret"] = encrypt(values["secret"])
        # A blank endpoint means Amazon S3, which must not receive another provider's credentials.
        if values.get("provider") == OTHER and values.get("endpoint") == "":
            self.add_error("endpoint", "Enter the URL of the server.")

    def _clean_sftp(self, values: dict[str, Any]) -> None:
        login = values.get("ssh_login", "")
        field = {PASTE: "ssh_key", PASSWORD: "ssh_password"}.get(login, "")
        self._ignore(*({"ssh_key", "ssh_password"} - {field}))
        self._require("ssh", "sftp_folder", field)
        if secret := generate_private_key() if login == GENERATE else values.get(field):
            self._columns["sealed_secret"] = encrypt(secret)
        elif login == KEEP and values.get("ssh"):
            is_moved = parse_address(values["ssh"]).server != self._stored["ssh"].rpartition("@")[2]
            if is_moved and not is_private_key(self._stored_secret()):
                self.add_error("ssh", "The stored password is not sent to another server. Enter it again.")

    def _ask_for_host_key(self, address: str) -> None:
        if self.request is None:
            self.add_error("ssh_host_key", f"Enter the fingerprint of the server's key. {FINGERPRINT_HINT}")
        else:
            ssh_fields.offer_host_key(self, address)

    def _clean_azure(self, values: dict[str, Any]) -> None:
        entered = values.get("azure_secret")
        if not (secret := entered or self._stored_secret()):
            self._require("azure_secret")
        if any(name.startswith("azure_") for name in self.errors):
            return
        names = ("account", "container", "endpoint")
        try:
            found = parse_credentials(secret=secret, **{name: values[f"azure_{name}"] for name in names})
        except InvalidSetting as error:
            self.add_error(f"azure_{error.setting}", str(error))
            return
        values |= {f"azure_{name}": getattr(found, name) for name in names}
        if len(found.endpoint) > MAX_ENDPOINT_CHARS:
            self.add_error("azure_endpoint", f"The endpoint has more than {MAX_ENDPOINT_CHARS} characters.")
        elif entered:
            self._columns["sealed_secret"] = encrypt(found.secret)
        elif found.is_sas and found.url != self._stored_azure_url(found):
            self.add_error(
                "azure_secret", "The stored token is not sent to another account or endpoint. Enter it again."
            )

    def _stored_azure_url(self, found: Credentials) -> str:
        return replace(found, account=self._stored["access_key_id"], endpoint=self._stored["endpoint"]).url

    def apply(self, storage: Storage) -> None:
        """Copy the values of the form's non-model fields to the storage row."""
        storage.user = self.owner
        for column, value in self._columns.items():
            setattr(storage, column, value)
        # The last test result applies to the old settings.
        storage.test_result = storage.tested_at = None

    def store(self, storage: Storage, *, by: User) -> None:
        """Save the row and record that in Activity. Call it after `apply`, in a transaction."""
        if storage._state.adding:
            storage.save(force_insert=True)
            record_action(by, "add", storage)
            return
        # The row may be stale, so it must not overwrite encryption keys that were stored meanwhile.
        storage.save(update_fields=[*MODEL_FIELDS, "sealed_secret", "test_result", "tested_at"])
        record_action(by, "change", storage, **form_changes(self, AUDITED_FIELDS))

    def _validate_location_unchanged(self, values: dict[str, Any]) -> None:
        names = {SHARED_COLUMNS.get(name, name): name for name in values}
        located = [names[column] for column in LOCATION_FIELDS if column in names]
        if not values.get("azure_endpoint", True):  # The account then determines the address.
            located.append("azure_account")
        moved = [name for name in located if name in values and values[name] != self._stored.get(name)]
        if not moved or self.instance._state.adding:
            return
        stored = BackupCopy.objects.filter(storage=self.instance).count()
        stored += Upload.objects.filter(storage=self.instance).count()
        stored += WalFile.objects.filter(server__storage=self.instance).count()
        stored += PitrServer.objects.filter(storage=self.instance).exclude(system_identifier="").count()
        if stored:
            message = (
                f"The location cannot be changed, because this storage contains {pluralize(stored, 'file')} "
                "that pgbr could no longer find. Add a new storage for the new location."
            )
            self.add_error(moved[0], message)
