"""Inspection of an uploaded file's contents, limited to the time that a request can wait."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from jobs.age import is_sealed
from jobs.pgtools.archive.contents import Contents, inspect
from jobs.pgtools.errors import PgToolsError
from jobs.processors.head import HEAD_BYTES
from jobs.processors.stored import Stored
from jobs.storage.base import Store
from jobs.upload_encryption import Digest, EncryptedUpload
from jobs.upload_limits import NoDump
from jobs.waiting import TookTooLong, within

LOOK_SECONDS = 30.0


def facts_of(store: Store, key: str, sent: Digest, encrypted: EncryptedUpload | None) -> dict[str, Any]:
    """Inspect a stored upload and return the facts for its row. Raise `NoDump` if it is not a dump.

    `encrypted` is given if pgbr encrypted the file. A compressed tar file may have its table of contents at
    the end, and a file that arrived encrypted reveals nothing. In those cases, inspection is left to the
    restore.
    """
    if encrypted is not None:
        digest = encrypted.digest
        record: dict[str, Any] = {
            "size": digest.size,
            "sha256": digest.sha256,
            "head_sha256": digest.head.sha256,
        }
        stored = Stored(store, key, manifest={}, sealed=True, keys=[encrypted.key], **record)
        return _describe(stored.contents) | {"encrypted": record}
    if is_sealed(b"".join(store.read(key, 0, HEAD_BYTES))):
        return {
            "format": "",
            "sealed": True,
            "head_sha256": sent.head.sha256,
            "in_words": "sealed with age: whoever restores it gives the key",
        }
    return _describe(partial(inspect, partial(store.read, key), sent.size))


def _describe(read_contents: Callable[..., Contents]) -> dict[str, Any]:
    try:
        with within(LOOK_SECONDS, "Looking into it") as control:
            contents = read_contents(stop=control.stopped)
    except TookTooLong:
        return {"format": "", "in_words": "a large file whose contents were not looked at yet"}
    except PgToolsError as error:
        raise NoDump(str(error)) from error
    return {
        "format": contents.format,
        "codec": contents.codec,
        "in_words": contents.in_words(),
        "server_major": contents.server_major,
    }
