"""Validation of the S3 options that both the storage form and the STORAGE_* variables accept."""

from __future__ import annotations

import re

# Objects in these classes can be read at once.
STORAGE_CLASSES = (
    "STANDARD", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "REDUCED_REDUNDANCY",
)  # fmt: skip
ARCHIVE_CLASSES = ("GLACIER", "DEEP_ARCHIVE")
KMS_KEY = re.compile(r"[\w:/.+=@-]{1,2048}", re.ASCII)


def parse_storage_class(text: str) -> str:
    """Return a storage class in its normal form, or "" for the bucket's default. Raise `ValueError`."""
    name = text.strip("\ufeff \t\r\n").upper().replace("-", "_")
    if name in ARCHIVE_CLASSES:
        raise ValueError(
            f"Objects in {name} take up to hours to retrieve, so pgbr could not verify or restore them. Use "
            "GLACIER_IR, which can be read at once."
        )
    if name and name not in STORAGE_CLASSES:
        raise ValueError(f"The storage class must be one of {', '.join(STORAGE_CLASSES)}.")
    return name


def parse_kms_key(text: str) -> str:
    """Return a KMS key's ID, ARN or alias without surrounding whitespace. Raise `ValueError`."""
    key = text.strip("\ufeff \t\r\n")
    if key and not KMS_KEY.fullmatch(key):
        raise ValueError("The KMS key must be a key ID, an ARN or an alias, such as alias/backups.")
    return key
