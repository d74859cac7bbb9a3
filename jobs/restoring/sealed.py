"""Check that a private key is available to decrypt an encrypted backup or upload."""

from __future__ import annotations

from collections.abc import Sequence

from jobs import age
from jobs.models import BackupJob, Upload
from jobs.processors import copies
from jobs.services import ServiceError


def sealed_to(source: BackupJob | Upload) -> list[str]:
    """Return the public keys that the source is encrypted to, if they are known."""
    found = source.described.get("sealed") if isinstance(source, BackupJob) else None
    return [str(key) for key in found] if isinstance(found, list) else []


def is_sealed(source: BackupJob | Upload) -> bool:
    facts = source.facts if isinstance(source, Upload) else None
    return bool(sealed_to(source)) or (isinstance(facts, dict) and facts.get("sealed") is True)


def asks_key(source: BackupJob | Upload) -> bool:
    """Return whether the source is encrypted and pgbr stores no private key that decrypts it."""
    return is_sealed(source) and not _is_kept(source)


def require_key(source: BackupJob | Upload, keys: Sequence[str]) -> None:
    """Raise `ServiceError` unless one of the private `keys`, or a stored key, decrypts the source."""
    if not asks_key(source):
        return
    to = sealed_to(source)
    whom = " or ".join(to)
    if not keys:
        sealed = f"sealed to {whom}" if to else "sealed"
        raise ServiceError(
            f"It is {sealed}, and pgbr has no key that opens it. Give the private one: on the restore page, "
            "or with --key-file."
        )
    if to and not set(map(age.public_key, keys)) & set(to):
        raise ServiceError(f"This is another key: it is sealed to {whom}. Give the private key of that.")


def _is_kept(source: BackupJob | Upload) -> bool:
    if isinstance(source, Upload):
        return False
    kept = map(age.public_key, copies.kept_keys_of(source))
    return not set(sealed_to(source)).isdisjoint(kept)
