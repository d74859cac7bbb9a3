"""A registered connection to a PostgreSQL database."""

from __future__ import annotations

from django.core.validators import MinValueValidator
from django.db import models

from jobs.models.base import Configurable, Owned


class SslMode(models.TextChoices):
    """libpq's sslmode. The empty value uses the mode in the URL, or otherwise libpq's default."""

    DEFAULT = "", "Default (from the URL)"
    DISABLE = "disable", "disable: no TLS"
    PREFER = "prefer", "prefer: TLS if the server supports it"
    REQUIRE = "require", "require: TLS without certificate verification"
    VERIFY_CA = "verify-ca", "verify-ca: TLS, verify the certificate"
    VERIFY_FULL = "verify-full", "verify-full: TLS, verify the certificate and host name"


class Database(Owned, Configurable):
    name = models.CharField(max_length=100)
    sealed_url = models.TextField()
    sslmode = models.CharField("TLS mode", max_length=20, choices=SslMode.choices, default="", blank=True)
    ca_certificate = models.TextField(
        "CA certificate",
        default="",
        blank=True,
        help_text="The CA that signed the server's certificate, in PEM format.",
    )
    client_certificate = models.TextField(default="", blank=True, help_text="In PEM format.")
    sealed_client_key = models.TextField(default="", blank=True)
    ssh = models.CharField(
        "SSH server", max_length=400, default="", db_default="", blank=True, help_text="USER@HOST[:PORT]"
    )
    ssh_host_key = models.TextField("SSH host key", default="", db_default="", blank=True)
    sealed_ssh_key = models.TextField(default="", db_default="", blank=True)

    protected = models.BooleanField(
        default=False, help_text="Block all restores and migrations into this database."
    )
    target_only = models.BooleanField(
        "only a target",
        default=False,
        db_default=False,
        help_text="It only receives restores or migrations, so it needs no backups.",
    )
    # See `jobs.switch_over.replacement`. Switch over removes such an entry.
    added_for_restore = models.BooleanField(default=False, db_default=False)
    storage = models.ForeignKey(
        "jobs.Storage",
        null=True,
        blank=True,
        on_delete=models.PROTECT,
        help_text="The storage for this database's backups. Leave blank to use the default storage.",
    )
    max_duration = models.PositiveIntegerField(
        "backup timeout",
        null=True,
        blank=True,
        validators=[MinValueValidator(1)],
        help_text="In seconds. A dump that runs longer is stopped and fails. Leave blank for no limit.",
    )
    bandwidth_limit = models.BigIntegerField(
        null=True,
        blank=True,
        validators=[MinValueValidator(1024)],
        help_text="Maximum backup rate, in bytes per second. Leave blank for no limit.",
    )
    max_parallel = models.PositiveIntegerField(
        "concurrency limit",
        null=True,
        blank=True,
        validators=[MinValueValidator(1)],
        help_text="Maximum number of concurrent dumps on this server. Leave blank for no limit.",
    )

    watch = models.BooleanField(
        "auto-discovery", default=False, help_text="Add new databases on this server automatically."
    )
    watch_include = models.JSONField(default=list, blank=True)
    watch_exclude = models.JSONField(default=list, blank=True)
    watch_schedule_id = models.UUIDField(null=True, blank=True)
    # The result of the last database auto-discovery on this server (`jobs.databases.discovery`), as JSON.
    watched = models.JSONField(null=True, blank=True, editable=False)
    watched_at = models.DateTimeField(null=True, blank=True, editable=False)

    # Server details from the last connection test or backup (`pgbr.postgres.introspect.server.ServerFacts` as
    # JSON).
    facts = models.JSONField(null=True, blank=True, editable=False)
    checked_at = models.DateTimeField(null=True, blank=True, editable=False)

    class Meta:
        db_table = "databases"
        ordering = ["name"]
        constraints = [models.UniqueConstraint(fields=["user", "name"], name="databases_name_per_user")]

    def __str__(self) -> str:
        return self.name
