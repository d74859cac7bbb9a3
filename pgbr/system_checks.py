"""Django system checks that report configuration problems and how to fix them."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.core.checks import CheckMessage, Error, Warning, register
from django.core.exceptions import ImproperlyConfigured

from pgbr import env_file, web_sizing
from pgbr.crypto.fernet import InvalidMasterKey, Keyring

# Workers and commands run only the checks with this tag. Django's own would load the whole admin.
CONFIGURATION = "configuration"
GENERATE_KEY_COMMAND = (
    'python3 -c "import base64, os; print(base64.urlsafe_b64encode(os.urandom(32)).decode())"'
)


@register(CONFIGURATION)
def check_env_file(**_: Any) -> list[CheckMessage]:
    hint = "Correct the line, then restart the web server and the workers."
    return [Warning(warning, hint=hint, id="pgbr.W003") for warning in env_file.WARNINGS]


@register(CONFIGURATION)
def check_keys(**_: Any) -> list[CheckMessage]:
    found: list[CheckMessage] = []
    if not _secret_key():
        hint = 'Generate one: python3 -c "import secrets; print(secrets.token_urlsafe(50))"'
        found.append(Error("SECRET_KEY is required when DATABASE_URL is set.", hint=hint, id="pgbr.E001"))
    if not settings.ENCRYPTION_KEYS:
        hint = f"Generate one, and use it for the web server and all workers: {GENERATE_KEY_COMMAND}"
        return [
            *found,
            Error("ENCRYPTION_KEY is required when DATABASE_URL is set.", hint=hint, id="pgbr.E002"),
        ]
    try:
        Keyring(settings.ENCRYPTION_KEYS)
    except InvalidMasterKey as error:
        found.append(Error(str(error), id="pgbr.E003"))
    return found


def _secret_key() -> str:
    try:
        return settings.SECRET_KEY
    except ImproperlyConfigured:  # Django raises this for an empty key, without saying how to fix it.
        return ""


@register(CONFIGURATION)
def check_timings(**_: Any) -> list[CheckMessage]:
    if settings.STALE_SECONDS < 2 * settings.HEARTBEAT_SECONDS:
        message = (
            f"STALE_SECONDS ({settings.STALE_SECONDS:g}) must be at least twice HEARTBEAT_SECONDS "
            f"({settings.HEARTBEAT_SECONDS:g}). Otherwise, healthy jobs would be treated as stalled."
        )
        return [Error(message, id="pgbr.E004")]
    return []


@register(CONFIGURATION)
def check_storage(**_: Any) -> list[CheckMessage]:
    storage = settings.ENVIRONMENT_STORAGE
    if not storage or storage.get("instance_credentials"):
        return []
    if not (storage["access_key_id"] and storage["secret_access_key"]):
        message = "STORAGE_BUCKET is set without STORAGE_ACCESS_KEY_ID and STORAGE_SECRET_ACCESS_KEY."
        hint = (
            "Set both (or their _FILE variants), or unset STORAGE_BUCKET. To use this host's IAM role, set "
            "STORAGE_INSTANCE_CREDENTIALS=true."
        )
        return [Error(message, hint=hint, id="pgbr.E005")]
    return []


@register(CONFIGURATION)
def check_open_files(**_: Any) -> list[CheckMessage]:
    """Warn if the open file limit is too low. This stops the web server but not a worker."""
    reason = web_sizing.file_limit_error()
    return [Warning(reason, hint=web_sizing.FILE_LIMIT_HINT, id="pgbr.W002")] if reason else []


@register(deploy=True)
def check_base_url(**_: Any) -> list[CheckMessage]:
    if settings.BASE_URL.startswith("http://") and "127.0.0.1" not in settings.BASE_URL:
        message = f"BASE_URL is {settings.BASE_URL}, so passwords are sent unencrypted. Use https."
        return [Warning(message, id="pgbr.W001")]
    return []
