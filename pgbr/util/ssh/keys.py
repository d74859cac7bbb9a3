"""Private keys for SSH logins: validation, generation and the line for authorized_keys.

`cryptography`'s key classes are imported on first use, because workers only pass stored keys on to ssh.
"""

from __future__ import annotations

import base64
import re
import textwrap
import warnings
from collections.abc import Iterable
from typing import Any

from pgbr.util.pasted import remove_invisible
from pgbr.util.ssh.errors import InvalidSshSetting

MAX_KEY_CHARS = 20_000  # An RSA key of 16,384 bits has about 13,000.
MIN_RSA_BITS = 1024  # OpenSSH's minimum.
COMMENT = "pgbr"
CONVERTED_COMMENT = b"converted"  # Inside a user's key, so that it does not pass for a generated one.
PEM_BLOCK = re.compile(r"-----BEGIN ((?:[A-Z]+ )?PRIVATE KEY)-----(.*?)-----END \1-----", re.DOTALL)
PUBLIC_KEY = re.compile(r"(?:ssh|ecdsa|sk)-[\w@.-]+\s+AAAA|BEGIN (?:\w+ )?PUBLIC KEY")
IS_ENCRYPTED = (
    "The SSH key has a passphrase, which a scheduled job cannot enter. Create a key for pgbr without one, or "
    "remove it from a copy with `ssh-keygen -p -N '' -f COPY`."
)
UNUSABLE = (
    "The SSH key is damaged or of an unsupported type. Provide the whole file of an Ed25519, ECDSA or RSA "
    "key, from its BEGIN line to its END line."
)


def normalize_private_key(text: str) -> str:
    """Return a pasted private key as ssh reads it, or raise `InvalidSshSetting`.

    Line endings, indentation and text around the key do not matter. The same key file always gives the same
    result, so results can be compared.
    """
    if len(text) > MAX_KEY_CHARS:
        raise InvalidSshSetting(f"The SSH key has more than {MAX_KEY_CHARS:,} characters, so it is no key.")
    text = remove_invisible(text)
    block = PEM_BLOCK.search(text)
    if block is None:
        raise InvalidSshSetting(_explain_missing_key(text))
    label, body = block[1], "".join(block[2].replace("\\r", "").replace("\\n", "").split())
    if label.startswith("ENCRYPTED") or "Proc-Type:" in body:
        raise InvalidSshSetting(IS_ENCRYPTED)
    pem = _format_pem(label, body)
    key = _load(pem)
    # Most versions of ssh read Ed25519 keys only in their own format.
    if label == "PRIVATE KEY" and _public_line(key).startswith("ssh-ed25519"):
        return _serialize(key, CONVERTED_COMMENT)
    return pem


def generate_private_key() -> str:
    """Return a new Ed25519 key in normal form."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    return _serialize(Ed25519PrivateKey.generate())


def is_generated(private_key: str) -> bool:
    """Return whether pgbr generated a stored key, so that no user has a copy.

    Such a key has no comment, and zeros where ssh-keygen and other programs write random check bytes.
    """
    try:
        key = _load(private_key)
    except InvalidSshSetting:
        return False
    return _public_line(key).startswith("ssh-ed25519") and _serialize(key) == private_key


def public_key(private_key: str) -> str:
    """Return "TYPE BASE64" for a private key, or raise `InvalidSshSetting`."""
    return _public_line(_load(normalize_private_key(private_key)))


def authorized_keys_line(private_key: str, forwards: Iterable[tuple[str, str | int]] = ()) -> str:
    """Return the line for the server's authorized_keys file.

    With `forwards`, which are validated (host, port) pairs, the key can open only those and run no command.
    Without them it can forward nothing, which suits SFTP.
    """
    options = ["restrict"]
    if targets := [f'permitopen="{format_target(host, port)}"' for host, port in forwards]:
        # port-forwarding also allows remote forwards. This file has no "none" for them, so allow only a port
        # that an unprivileged account cannot bind.
        options += ["port-forwarding", *targets, 'permitlisten="localhost:1"', 'command="/bin/false"']
    return f"{','.join(options)} {public_key(private_key)} {COMMENT}"


def format_target(host: str, port: str | int) -> str:
    """Return HOST:PORT as both ssh and sshd read it."""
    return f"[{host}]:{int(port)}" if ":" in host else f"{host}:{int(port)}"


def _explain_missing_key(text: str) -> str:
    if "PuTTY-User-Key-File" in text:
        return "The SSH key is in PuTTY's format. Convert it: `puttygen KEY.ppk -O private-openssh -o KEY`."
    if PUBLIC_KEY.search(text):
        return "This is a public key. Provide the private SSH key, which is the file without .pub."
    return UNUSABLE if text.strip() else "The SSH key is empty. Provide a private key."


def _format_pem(label: str, body: str) -> str:
    lines = textwrap.wrap(body, 70 if label.startswith("OPENSSH") else 64)
    return "\n".join([f"-----BEGIN {label}-----", *lines, f"-----END {label}-----", ""])


def _load(pem: str) -> Any:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

    is_openssh = pem.startswith("-----BEGIN OPENSSH")
    load = serialization.load_ssh_private_key if is_openssh else serialization.load_pem_private_key
    try:
        if is_openssh and _cipher_of(pem) != b"none":
            raise InvalidSshSetting(IS_ENCRYPTED)
        with warnings.catch_warnings(action="ignore"):  # DSA is deprecated, and is refused below.
            # Validating a large RSA key takes seconds, and only its public half is used here.
            key = load(pem.encode(), None, unsafe_skip_rsa_key_validation=True)
        if isinstance(key, rsa.RSAPrivateKey):
            usable = key.key_size >= MIN_RSA_BITS
        else:
            usable = isinstance(key, ed25519.Ed25519PrivateKey | ec.EllipticCurvePrivateKey)
        if usable and _public_line(key):
            return key
    except ValueError, TypeError, UnsupportedAlgorithm, NotImplementedError:
        pass
    raise InvalidSshSetting(UNUSABLE)


def _cipher_of(pem: str) -> bytes:
    """Return the cipher's name from a key in OpenSSH's format (PROTOCOL.key), or raise `ValueError`."""
    magic, _, rest = base64.b64decode("".join(pem.splitlines()[1:-1]), validate=True).partition(b"\0")
    if magic != b"openssh-key-v1":
        raise ValueError("not an OpenSSH key")
    return rest[4 : 4 + int.from_bytes(rest[:4])]


def _public_line(key: Any) -> str:
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    return str(key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode())


def _serialize(key: Any, comment: bytes = b"") -> str:
    """Return an Ed25519 key in OpenSSH's format. Unlike `cryptography`, this adds no random bytes."""

    def strings(*values: bytes) -> bytes:
        return b"".join(len(value).to_bytes(4) + value for value in values)

    point = key.public_key().public_bytes_raw()
    public = strings(b"ssh-ed25519", point)
    private = bytes(8) + public + strings(key.private_bytes_raw() + point, comment)
    private += bytes(range(1, 1 + -len(private) % 8))
    blob = b"openssh-key-v1\0" + strings(b"none", b"none", b"") + (1).to_bytes(4) + strings(public, private)
    return _format_pem("OPENSSH PRIVATE KEY", base64.b64encode(blob).decode())
