"""Detection of cloud metadata addresses, which serve the host's credentials and are never called."""

from __future__ import annotations

import ipaddress
import socket

METADATA_ADDRESSES = frozenset({"fd00:ec2::254", "100.100.100.200"})
NAT64 = ipaddress.ip_network("64:ff9b::/96")


def is_metadata_address(address: str) -> bool:
    """Return whether an IP address is link-local or belongs to a cloud metadata service.

    IPv4 addresses embedded in IPv6 ones (IPv4-mapped, 6to4 and NAT64) are recognized too.
    """
    found = ipaddress.ip_address(address.partition("%")[0])
    if isinstance(found, ipaddress.IPv6Address):
        wrapped = found.ipv4_mapped or found.sixtofour
        if found in NAT64:
            wrapped = ipaddress.IPv4Address(int(found) & 0xFFFFFFFF)
        found = wrapped or found
    return found.is_link_local or str(found) in METADATA_ADDRESSES


def resolves_to_metadata(host: str) -> bool:
    """Return whether a host name or IP address resolves to a cloud metadata address.

    Return False if it cannot be resolved, because the connection attempt will report that error.
    """
    try:
        return any(is_metadata_address(str(entry[4][0])) for entry in socket.getaddrinfo(host, None))
    except OSError, UnicodeError:
        return False
