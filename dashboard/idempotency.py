"""The `Idempotency-Key` header, with which a retried request returns the job of the first one.

Workers import this module to purge old keys, so it must not import django-ninja.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import timedelta
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import QuerySet
from django.db.models.functions import Now
from django.http import HttpRequest
from django.utils.crypto import salted_hmac

from dashboard.api_errors import ApiError
from jobs.models.api import IdempotencyKey

HEADER = "Idempotency-Key"
KEY_PATTERN = "^[ -~]{1,255}$"
LIFETIME = timedelta(hours=24)


def create_once(request: HttpRequest, user: User, create: Callable[[], UUID]) -> tuple[UUID, bool]:
    """Call `create` unless the request repeats an earlier one. Return the job's id and whether it is new.

    The key and the job share a transaction. A refusal therefore leaves the key unused, and a concurrent
    request with the same key waits on the unique index until the first one has ended.
    """
    key = request.headers.get(HEADER)
    if key is None:
        return create(), True
    if not re.fullmatch(KEY_PATTERN, key):
        raise ApiError(422, "invalid_value", f"{HEADER} must have 1 to 255 ASCII characters.", HEADER)
    # A keyed hash, because a body can contain a password.
    content = request.get_full_path().encode() + b"\n" + request.body
    digest = salted_hmac(HEADER, content, algorithm="sha256").hexdigest()
    with transaction.atomic():
        _expired().filter(user_id=user.pk, key=key).delete()
        row, new = IdempotencyKey.objects.get_or_create(
            user_id=user.pk, key=key, defaults={"request_sha256": digest}
        )
        if row.request_sha256 != digest:
            message = f"This {HEADER} was used for a different request in the last 24 hours. Use a new key."
            raise ApiError(422, "idempotency_key_reused", message, HEADER)
        if row.job_id is None:
            row.job_id = create()
            row.save(update_fields=["job_id"])
        return row.job_id, new


def is_used(request: HttpRequest, user: User) -> bool:
    """Return whether an earlier request has created a job with this request's key."""
    key = request.headers.get(HEADER, "")
    rows = IdempotencyKey.objects.filter(user_id=user.pk, key=key, created_at__gte=Now() - LIFETIME)
    return re.fullmatch(KEY_PATTERN, key) is not None and rows.exists()


def purge_expired() -> None:
    _expired().delete()


def _expired() -> QuerySet[IdempotencyKey]:
    return IdempotencyKey.objects.filter(created_at__lt=Now() - LIFETIME)
