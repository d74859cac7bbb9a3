"""The form for a storage. The secret access key is write-only."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from django import forms
from django.contrib.auth.models import User
from django.core.exceptions import ValidationError

from jobs.admin.common.secret_inputs import password_input
from jobs.admin.common.views import form_changes
from jobs.admin.storages.providers import (
    DEFAULT_REGION,
    OTHER,
    PLACEHOLDER,
    PROVIDERS,
    REGION_PLACEHOLDER,
    detect_provider,
)
from jobs.audit import record_action
from jobs.models import BackupCopy, Storage, Upload
from jobs.models.pitr import PitrServer, WalFile
from jobs.models.storage import StorageKind
from jobs.pgtools.connection.tls import validate_pem
from jobs.pgtools.errors import InvalidConninfo
from jobs.secrets import encrypt
from jobs.util.text import pluralize

if TYPE_CHECKING:
    StorageModelForm = forms.ModelForm[Storage]
else:
    StorageModelForm = forms.ModelForm

KIND_FIELDS = ["kind", "folder"]
MAIN_S3_FIELDS = ["provider", "region", "endpoint", "bucket", "access_key_id", "secret"]
ADVANCED_S3_FIELDS = ["prefix", "force_path_style", "max_parts", "ca_certificate", "applied_provider"]
ALL_FIELDS = ["name", *KIND_FIELDS, *MAIN_S3_FIELDS, *ADVANCED_S3_FIELDS]
# Fields whose old and new values are recorded in the audit log.
AUDITED_FIELDS = set(ALL_FIELDS) - {"access_key_id", "secret", "ca_certificate"}
# The fields that define where objects are stored. A copy records only its storage and key, so these must not
# change while the storage holds objects.
LOCATION_FIELDS = ("kind", "folder", "endpoint", "bucket")
TEXT_FIELDS = ("name", "folder", "region", "bucket", "prefix", "access_key_id")
REQUIRED_FIELDS = {StorageKind.FOLDER: ["folder"], StorageKind.S3: ["bucket", "access_key_id"]}
KEEP_STORED_HELP = "A secret access key is stored. Leave blank to keep it."
NEW_STORAGE_HELP = "Encrypted at rest and never displayed again."


def editable_fields(owner: User | None, storage: Storage | None) -> list[str]:
    """Return the fields that may be set for a storage of `owner`. `storage` is None for a new one.

    Only a superuser may configure a local directory, because it is on the workers' own host.
    """
    if owner is None or owner.is_superuser:
        return ALL_FIELDS
    if storage is not None and storage.is_local:
        return ["name"]
    return [name for name in ALL_FIELDS if name not in KIND_FIELDS]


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
    owner: User | None  # Set by the admin class. None means that the instance owns the storage.

    provider = ProviderField(widget=ProviderSelect, help_text="Fills in the settings for this provider.")
    # The provider whose preset the form already reflects. Without JavaScript, it differs from `provider`.
    applied_provider = ProviderField(widget=forms.HiddenInput)
    endpoint = EndpointField(
        required=False,
        assume_scheme="https",
        max_length=500,
        widget=forms.URLInput({"class": "vURLField", "placeholder": "https://s3.example.com"}),
        help_text="The URL of the S3 API, without the bucket name. Leave blank for Amazon S3.",
    )
    secret = forms.CharField(label="Secret access key", required=False, widget=password_input())

    class Meta:
        model = Storage
        fields = [name for name in ALL_FIELDS if name not in ("provider", "applied_provider", "secret")]
        help_texts = {
            "folder": "An absolute path that exists on every host that runs a worker or the web server.",
            "bucket": "pgbr creates a missing bucket if the access key has permission to do so.",
            "prefix": (
                "A path inside the bucket under which pgbr stores its files. Default: the root of the bucket."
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
        self.fields["secret"].help_text = (
            KEEP_STORED_HELP if self.instance.sealed_secret else NEW_STORAGE_HELP
        )
        if self.instance._state.adding:
            self.initial["region"] = ""  # The model's default is wrong for most providers.
        elif not self.instance.is_local:
            provider = detect_provider(self.instance.endpoint)
            self.initial.update(provider=provider, applied_provider=provider)
        if self.is_bound:
            self.data = self._with_preset(self.data)

    def _with_preset(self, submitted: Any) -> Any:
        """Return the submitted data, completed from the selected provider's preset.

        An endpoint or region that the user entered is never replaced.
        """
        data = submitted.copy()
        kind = data.get("kind") if "kind" in self.fields else None
        if (kind or self.instance.kind) == StorageKind.FOLDER:
            for name in ("endpoint", "max_parts", "ca_certificate"):  # Hidden fields must not cause errors.
                data[name] = getattr(self.instance, name)
        elif provider := PROVIDERS.get(data.get("provider", "")):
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
        for name in TEXT_FIELDS:
            if not str(values.get(name, "")).isprintable():
                self.add_error(name, "Only printable characters are allowed.")
        kind = StorageKind(values.get("kind") or self.instance.kind)
        for name in REQUIRED_FIELDS[kind]:
            if name in self.fields and not values.get(name) and name not in self.errors:
                self.add_error(name, "This field is required.")
        if kind == StorageKind.S3 and not (values.get("secret") or self.instance.sealed_secret):
            self.add_error("secret", "This field is required.")
        # A blank endpoint means Amazon S3, which must not receive another provider's credentials.
        if kind == StorageKind.S3 and values.get("provider") == OTHER and values.get("endpoint") == "":
            self.add_error("endpoint", "Enter the URL of the server.")
        is_plain_http = kind == StorageKind.S3 and values.get("endpoint", "").startswith("http:")
        if is_plain_http and values.get("ca_certificate"):
            self.add_error("ca_certificate", "A CA certificate requires an https:// endpoint.")
        folder = values.get("folder")
        if kind == StorageKind.FOLDER and folder and not folder.startswith("/"):
            self.add_error("folder", "Enter an absolute path, such as /srv/backups.")
        self._validate_location_unchanged()
        return values

    def apply(self, storage: Storage) -> None:
        """Copy the values of the form's non-model fields to the storage row."""
        storage.user = self.owner
        if self.cleaned_data["secret"]:
            storage.sealed_secret = encrypt(self.cleaned_data["secret"])
        # The last test result applies to the old settings.
        storage.test_result = storage.tested_at = None

    def store(self, storage: Storage, *, by: User) -> None:
        """Save the row and record that in Activity. Call it after `apply`, in a transaction."""
        if storage._state.adding:
            storage.save(force_insert=True)
            record_action(by, "add", storage)
            return
        # The row may be stale, so it must not overwrite encryption keys that were stored meanwhile.
        storage.save(update_fields=[*StorageForm.Meta.fields, "sealed_secret", "test_result", "tested_at"])
        record_action(by, "change", storage, **form_changes(self, AUDITED_FIELDS))

    def _validate_location_unchanged(self) -> None:
        moved = [name for name in LOCATION_FIELDS if name in self.changed_data]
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
