"""The size in bytes of each entry's data in a dump file, where the format records it."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping
from itertools import pairwise

from jobs.pgtools.archive.toc import Toc
from jobs.pgtools.errors import DamagedArchive

DATA_FILE = re.compile(r"([0-9]{1,10})\.dat(?:\.[a-z0-9]{1,4})?")
LARGE_OBJECT_FILE = re.compile(r"blob_([0-9]{1,10})\.dat(?:\.[a-z0-9]{1,4})?")


def sizes_from_offsets(toc: Toc, size: int) -> dict[int, int]:
    """Return data sizes by dump id for a custom archive of `size` bytes.

    pg_dump records data offsets only when its output is seekable. Raise `DamagedArchive` if an offset lies
    beyond the end of the archive.
    """
    starts = sorted((entry.data_at, entry.dump_id) for entry in toc.entries if entry.data_at is not None)
    if starts and starts[-1][0] >= size:
        raise DamagedArchive(
            "The archive breaks off before its end. Take another copy, or make the dump anew."
        )
    return {dump_id: end - start for (start, dump_id), (end, _) in pairwise([*starts, (size, 0)])}


def sizes_from_members(toc: Toc, found: Mapping[str, int]) -> dict[int, int]:
    """Return data sizes by dump id for a directory or tar archive, given sizes by file name."""
    sizes: dict[int, int] = defaultdict(int)
    owners = _large_object_entries(toc)
    for name, size in found.items():
        if data := DATA_FILE.fullmatch(name):
            sizes[int(data[1])] += size
        elif (large := LARGE_OBJECT_FILE.fullmatch(name)) and owners:
            sizes[owners.get(int(large[1]), owners[0])] += size
    return {dump_id: size for dump_id, size in sizes.items() if dump_id in toc.by_id}


def _large_object_entries(toc: Toc) -> dict[int, int]:
    """Map each large object's OID to the BLOBS entry that holds its data.

    Key 0 is the fallback for unlisted OIDs. Before archive version 1.16 there is only one such entry.
    """
    owners: dict[int, int] = {}
    for entry in toc.entries:
        if entry.kind == "BLOBS":
            owners.setdefault(0, entry.dump_id)
            for of in entry.depends_on:
                listed = toc.by_id.get(of)
                if listed and listed.kind == "BLOB METADATA":
                    oids = listed.definition.split()
                    owners |= {int(oid): entry.dump_id for oid in oids if oid.isascii() and oid.isdigit()}
    return owners
