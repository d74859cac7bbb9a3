"""Validation of pasted TLS certificates and keys, and the system's bundle of trusted CAs."""

from __future__ import annotations

import re
import ssl
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization

from pgbr.postgres.client.errors import InvalidConninfo

# Limits in characters. A bundle of all public CAs fits. Checking a key of millions of bits would take hours
# of CPU time.
MAX_CERTIFICATE_CHARS = 1_000_000
MAX_KEY_CHARS = 20_000

PRIVATE_KEY = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(-----END [A-Z ]*-----|\Z)", re.DOTALL)

COMMON_CA_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)


class InvalidClientCertificate(InvalidConninfo):
    """The client certificate is at fault, and not its key."""


def validate_pem(ca_pem: str, cert_pem: str, key_pem: str) -> None:
    """Validate a CA certificate, client certificate and client key in PEM format.

    Raise `InvalidConninfo` for the first invalid one.
    """
    for text, limit, label, error in (
        (ca_pem, MAX_CERTIFICATE_CHARS, "CA certificate", InvalidConninfo),
        (cert_pem, MAX_CERTIFICATE_CHARS, "client certificate", InvalidClientCertificate),
        (key_pem, MAX_KEY_CHARS, "client key", InvalidConninfo),
    ):
        if len(text) > limit:
            raise error(f"The {label} is longer than {limit:,} characters.")
    if ca_pem:
        _load_certificates(ca_pem, "CA certificate", InvalidConninfo)
    if bool(cert_pem) != bool(key_pem):
        raise InvalidConninfo("Provide both the client certificate and its private key. Only one was given.")
    if cert_pem:
        _check_pair(cert_pem, key_pem)


def without_private_keys(pem: str) -> str:
    """Return certificates without the private key that a combined PEM file also contains."""
    return PRIVATE_KEY.sub("", pem).strip()


def _load_certificates(pem: str, label: str, error: type[InvalidConninfo]) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(pem.encode())
    except ValueError, UnsupportedAlgorithm:
        raise error(
            f"The {label} is not in PEM format. It must begin with -----BEGIN CERTIFICATE-----."
        ) from None


def _check_pair(cert_pem: str, key_pem: str) -> None:
    certificate = _load_certificates(cert_pem, "client certificate", InvalidClientCertificate)[0]
    try:
        key = serialization.load_pem_private_key(key_pem.encode(), password=None)
    except TypeError:
        raise InvalidConninfo(
            "The client key is protected by a passphrase. Remove the passphrase first (`openssl pkey -in "
            "KEY`)."
        ) from None
    except UnsupportedAlgorithm:
        raise InvalidConninfo("The client key's type is not supported.") from None
    except ValueError:
        raise InvalidConninfo("The client key is not a private key in PEM format.") from None
    try:
        key_matches = key.public_key() == certificate.public_key()
    except ValueError, UnsupportedAlgorithm:
        raise InvalidClientCertificate("The client certificate's key type is not supported.") from None
    if not key_matches:
        raise InvalidConninfo("The client key does not match the client certificate.")


def system_ca_bundle() -> str:
    """Return the path of the system's CA bundle, or raise `InvalidConninfo` if there is none.

    libpq's own `sslrootcert=system` requires version 16, and a libpq with a bundled OpenSSL searches the
    paths of the machine on which it was built.
    """
    default = ssl.get_default_verify_paths()
    for name in (default.cafile, default.openssl_cafile, *COMMON_CA_BUNDLES):
        if name and Path(name).is_file():
            return name
    raise InvalidConninfo(
        "This host has no public CA bundle. Install the ca-certificates package, or provide the CA "
        "certificate."
    )
