"""The head digest, which identifies an encrypted backup file before any of it is decrypted.

age proves that a file is unmodified, but not which file it is: anyone can encrypt to a public key, and the
private key decrypts every such file. The SHA-256 of the whole file identifies it, but only after all of it
has been sent to the target.

The age header, however, fixes the key of one file, and only chunks encrypted with that key decrypt
(age-encryption.org/v1, "Header" and "Payload"). A reader that has checked the head therefore gets this backup
or nothing. The exception is a holder of one of its private keys encrypting other chunks under the same
header, which only the whole-file checksum detects.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

# Stored manifests depend on this value. An age header takes 98 bytes per public key, so this covers a header
# with 660 keys.
HEAD_BYTES = 64 * 1024


class HeadDigest:
    """A SHA-256 hash of the first `HEAD_BYTES` of a stream, or of all of it if it is shorter."""

    def __init__(self) -> None:
        self._hash = hashlib.sha256()
        self.lacking = HEAD_BYTES

    def update(self, chunk: bytes | memoryview) -> None:
        part = chunk[: self.lacking]
        self._hash.update(part)
        self.lacking -= len(part)

    @property
    def sha256(self) -> str:
        return self._hash.hexdigest()


def read_head(chunks: Iterator[bytes]) -> tuple[list[bytes], str]:
    """Read the chunks that cover a stream's first 64 KiB; return them and the SHA-256 of those 64 KiB."""
    head, held = HeadDigest(), []
    while head.lacking and (chunk := next(chunks, None)) is not None:
        head.update(chunk)
        held.append(chunk)
    return held, head.sha256
