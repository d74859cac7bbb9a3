"""Validation of upload names and sizes, and the exceptions that reject an upload."""

from __future__ import annotations

from django.conf import settings

from jobs.services import ServiceError
from jobs.units import in_bytes

NAME_MAX = 255


class UploadRefused(ServiceError):
    """The file or its transfer is invalid. Nothing of the upload is kept."""


class TooLarge(UploadRefused):
    """The file is larger than UPLOAD_MAX_BYTES."""


class CutOff(UploadRefused):
    """The request body ended before the file was complete."""


class NoDump(UploadRefused):
    """The file is not a restorable dump. The message says what it appears to be."""


class InUse(ServiceError):
    """A queued or running restore needs the upload."""


def clean_name(given: str) -> str:
    """Return a file name without its directories. Raise `UploadRefused` if it is invalid."""
    name = given.replace("\\", "/").rsplit("/", 1)[-1].strip()
    if name in ("", ".", "..") or len(name) > NAME_MAX or not name.isprintable():
        raise UploadRefused(f"An upload needs the name of its file: 1 to {NAME_MAX} printable characters.")
    return name


def refuse_large(size: int) -> None:
    """Raise `TooLarge` if `size` exceeds UPLOAD_MAX_BYTES."""
    most = settings.UPLOAD_MAX_BYTES
    if size > most:
        raise TooLarge(
            f"The file is larger than {in_bytes(most)}, the most that may be uploaded here "
            "(UPLOAD_MAX_BYTES sets it)."
        )


def refuse_empty(size: int) -> None:
    """Raise `UploadRefused` if `size` is zero."""
    if size == 0:
        raise UploadRefused("The file is empty: there is nothing to restore in it.")
