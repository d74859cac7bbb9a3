"""Teams. A team's objects belong to an account that cannot log in, and its members act as that account."""

from __future__ import annotations

from django.conf import settings
from django.db import models
from django.db.models.functions import Now

from jobs.models.base import Configurable, UuidModel, one_of

# Starts the username of a team's account. A person's username cannot contain a colon.
ACCOUNT_PREFIX = "team:"


class MemberRole(models.TextChoices):
    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMIN = "admin"


class Team(UuidModel, Configurable):
    account = models.OneToOneField(settings.AUTH_USER_MODEL, on_delete=models.CASCADE, related_name="team")
    name = models.CharField(max_length=100, unique=True)
    created_at = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        db_table = "teams"
        ordering = ["name"]

    def __str__(self) -> str:
        return self.name


class Membership(UuidModel):
    team = models.ForeignKey(Team, on_delete=models.CASCADE, related_name="memberships", db_index=False)
    member = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE, related_name="memberships")
    role = models.CharField(max_length=20, choices=MemberRole.choices)
    from_sso = models.BooleanField(default=False, help_text="Follows the member's groups at each login.")
    created_at = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        db_table = "team_memberships"
        constraints = [
            one_of("role", MemberRole, "team_memberships_role"),
            models.UniqueConstraint(fields=["team", "member"], name="team_memberships_once"),
        ]

    def __str__(self) -> str:
        return f"{self.member} in {self.team}"
