"""Making composite values from rows in the WAL. Such a value is a row with a header that names its type.

Since the minor releases of November 2026, the header also has the version of the type's definition, and the
server refuses a value with another one. A row in the WAL has no version, so the sessions that decode rows do
without that check. Their callers must prove instead that a row, and each value in it, fits its type.
"""

from __future__ import annotations

import re
import struct
from itertools import permutations

from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.wal.rows import HAS_VARIABLE_LENGTHS, OMITTED_BYTES, content_of, plain_size

TYPE_HEADER = struct.Struct("=iI6x")  # The type's modifier and OID, and an unused position.
NO_MODIFIER = -1
# The start of a row: its number of columns, its flags, and the size of the whole header.
ROW_START = struct.Struct("=HHBx")
HEADER_BYTES = OMITTED_BYTES + ROW_START.size
ROW_WITHOUT_COLUMNS = ROW_START.pack(0, 0, HEADER_BYTES)
ROW_OF_ONE_VALUE = ROW_START.pack(1, HAS_VARIABLE_LENGTHS, HEADER_BYTES)  # The value must follow.
# A versioned value has its version in place of the modifier, and its position ends with this marker.
VERSION_MARKER = b"\xfc\xff"
# Older programs lack the setting.
ACCEPT_ANY_VERSION = """
SELECT set_config(name, 'disabled', false) FROM pg_settings WHERE name = 'composite_type_mismatch'
"""


def accept_values(session: Session) -> None:
    """Let a session of a temporary server read the results of `as_composite`."""
    session.execute(ACCEPT_ANY_VERSION)


def as_composite(type_oid: int, row: bytes) -> bytes:
    """Return a composite value without its length. `row` is as in `pgbr.postgres.wal.rows`."""
    return TYPE_HEADER.pack(NO_MODIFIER, type_oid) + row


def may_differ_in_version(one: bytes, other: bytes) -> bool:
    """Return whether one datum seems to have a versioned header where the other has one without a version.

    That happens when a composite value is saved again after the server's update, even if it is unchanged.
    """
    if plain_size(one) != plain_size(other):
        return False
    for versioned, unversioned in permutations([content_of(one), content_of(other)]):
        for marker in re.finditer(VERSION_MARKER, versioned):
            start = marker.end() - TYPE_HEADER.size
            if start < 0:
                continue
            _, type_oid = TYPE_HEADER.unpack_from(versioned, start)
            if TYPE_HEADER.unpack_from(unversioned, start) == (NO_MODIFIER, type_oid):
                return True
    return False
