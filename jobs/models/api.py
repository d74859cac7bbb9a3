"""API tokens, and the idempotency keys of API requests. Both are deleted together with their user."""

from __future__ import annotations

from django.conf import settings
from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

from jobs.models.base import UuidModel, one_of


class TokenRole(models.TextChoices):
    VIEWER = "viewer", "Viewer"
    BACKUP = "backup", "Start and watch backups"
    OPERATOR = "operator", "Operator"
    ADMIN = "admin", "Admin"


class ApiToken(UuidModel):
    """A credential that acts as `user`, within the limits of `role` and `database_ids`."""

    user = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)
    # If `user` is a team's account, this is the member who created the token and whose access limits it.
    member = models.ForeignKey(
        settings.AUTH_USER_MODEL, null=True, on_delete=models.CASCADE, related_name="+"
    )
    name = models.CharField(max_length=100)
    sha256 = models.CharField(max_length=64, unique=True, editable=False)
    role = models.CharField(max_length=20, choices=TokenRole.choices)
    # Not a relation, so that deleting its last database does not turn a limited token into an unlimited one.
    database_ids = ArrayField(models.UUIDField(), null=True, help_text="NULL allows all databases.")
    created_at = models.DateTimeField(db_default=Now(), editable=False)
    expires_at = models.DateTimeField(null=True)
    last_used_at = models.DateTimeField(null=True, editable=False)
    revoked_at = models.DateTimeField(null=True, editable=False)

    class Meta:
        db_table = "api_tokens"
        verbose_name = "API token"
        ordering = ["name"]
        constraints = [
            one_of("role", TokenRole, "api_tokens_role"),
            models.UniqueConstraint(
                fields=["user", "name"], condition=Q(revoked_at=None), name="api_tokens_name_per_user"
            ),
        ]

    def __str__(self) -> str:
        return self.name


class IdempotencyKey(UuidModel):
    """The job that a request with an `Idempotency-Key` header created."""

    user = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE, db_index=False)
    key = models.CharField(max_length=255)
    request_sha256 = models.CharField(max_length=64, help_text="Detects reuse for another request.")
    job_id = models.UUIDField(null=True)
    created_at = models.DateTimeField(db_default=Now(), editable=False, db_index=True)

    class Meta:
        db_table = "api_idempotency_keys"
        constraints = [models.UniqueConstraint(fields=["user", "key"], name="api_idempotency_keys_per_user")]

    def __str__(self) -> str:
        return self.key
