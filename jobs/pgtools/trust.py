"""The system's bundle of trusted CA certificates."""

from __future__ import annotations

import ssl
from pathlib import Path

from .errors import InvalidConninfo

USUAL = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)


def system_certificates() -> str:
    """Return the path of the system's CA bundle, or raise `InvalidConninfo` if there is none.

    libpq's own `sslrootcert=system` requires version 16, and a libpq with a bundled OpenSSL searches the
    paths of the machine on which it was built.
    """
    default = ssl.get_default_verify_paths()
    for name in (default.cafile, default.openssl_cafile, *USUAL):
        if name and Path(name).is_file():
            return name
    raise InvalidConninfo("This machine has no bundle of public CAs (package ca-certificates); paste the CA.")
