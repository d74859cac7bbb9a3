"""A user's authenticator app and recovery codes."""

from __future__ import annotations

from django.conf import settings
from django.db import models
from django.db.models.functions import Now


class SecondFactor(models.Model):
    user = models.OneToOneField(
        settings.AUTH_USER_MODEL, on_delete=models.CASCADE, primary_key=True, related_name="second_factor"
    )
    sealed_secret = models.TextField()
    sealed_recovery_codes = models.TextField(help_text="The unused codes, separated by spaces.")
    last_step = models.BigIntegerField(default=0, help_text="The time step of the last accepted code.")
    failures = models.IntegerField(default=0, help_text="Wrong codes since the last correct one.")
    locked_until = models.DateTimeField(null=True)
    created_at = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        db_table = "second_factors"

    def __str__(self) -> str:
        return str(self.user)
