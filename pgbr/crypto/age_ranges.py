"""Decryption of a part of an age file, which `pyrage` cannot do (age-encryption.org/v1).

Each chunk is authenticated, but not the header or the file's end. The caller must verify the result against a
checksum.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from pgbr.crypto.age import HEAD_BYTES, PRIVATE_KEY_PREFIX, CorruptCiphertext, NoMatchingKey
from pgbr.postgres.dumpfiles.archive.inputs import ChunkStream, close_chunks

PLAIN_BYTES, ENCRYPTED_BYTES = 64 * 1024, 64 * 1024 + 16  # of a chunk
STANZA = re.compile(rb"^-> X25519 (\S{43})\n(\S{43})$", re.M)
HEADER_END = re.compile(rb"\n--- \S{43}\n(.{16})", re.S)  # followed by the payload's nonce
BECH32, BECH32_CHECKSUM = "QPZRY9X8GF2TVDW0S3JN54KHCE6MUA7L", 6


class RangeDecryptor:
    """Reads from an encrypted file of `size` bytes. `read` yields its bytes from a start up to an end.

    `keys` must be valid private keys. Raise `NoMatchingKey` or `CorruptCiphertext`.
    """

    def __init__(self, read: Callable[[int, int], Iterator[bytes]], size: int, keys: Sequence[str]) -> None:
        head = b"".join(read(0, min(size, HEAD_BYTES)))
        if not (end := HEADER_END.search(head)):
            raise CorruptCiphertext("The encrypted file has no valid header.")
        self._cipher = _cipher(_file_key(head[: end.start()], keys), end[1], b"payload")
        self._read, self._size, self._payload_at = read, size, end.end()

    def read(self, start: int, end: int) -> Iterator[bytes]:
        """Yield the plaintext from `start` up to `end`."""
        numbers = range(start // PLAIN_BYTES, -(-end // PLAIN_BYTES))
        chunks = self._read(self._position(numbers.start), self._position(numbers.stop))
        stream = ChunkStream(chunks)
        try:
            for number in numbers:
                is_last = self._position(number + 1) == self._size
                nonce, at = number.to_bytes(11) + bytes([is_last]), number * PLAIN_BYTES
                yield self._cipher.decrypt(nonce, stream.read(ENCRYPTED_BYTES), None)[
                    max(start - at, 0) : end - at
                ]
        except InvalidTag:
            raise CorruptCiphertext("The encrypted file is corrupt or truncated.") from None
        finally:
            close_chunks(chunks)

    def _position(self, chunk: int) -> int:
        return min(self._payload_at + chunk * ENCRYPTED_BYTES, self._size)


def _file_key(header: bytes, keys: Sequence[str]) -> bytes:
    for key in keys:
        private = X25519PrivateKey.from_private_bytes(_key_bytes(key))
        for stanza in STANZA.findall(header):
            with suppress(InvalidTag, ValueError):
                share, wrapped = (base64.b64decode(part + b"=") for part in stanza)
                secret = private.exchange(X25519PublicKey.from_public_bytes(share))
                salt = share + private.public_key().public_bytes_raw()
                return _cipher(secret, salt, b"age-encryption.org/v1/X25519").decrypt(
                    bytes(12), wrapped, None
                )
    raise NoMatchingKey("None of the private keys can decrypt the file.")


def _cipher(secret: bytes, salt: bytes, purpose: bytes) -> ChaCha20Poly1305:
    return ChaCha20Poly1305(HKDF(SHA256(), 32, salt, purpose).derive(secret))


def _key_bytes(key: str) -> bytes:
    letters = key.upper()[len(PRIVATE_KEY_PREFIX) : -BECH32_CHECKSUM]
    return int("".join(f"{BECH32.index(letter):05b}" for letter in letters)[:256], 2).to_bytes(32)
