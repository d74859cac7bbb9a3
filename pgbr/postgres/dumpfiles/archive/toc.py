"""A parser for the table of contents of a custom, directory or tar archive.

This follows ReadHead and ReadToc in PostgreSQL's src/bin/pg_dump/pg_backup_archiver.c, and _ReadExtraToc in
pg_backup_custom.c (an offset), pg_backup_directory.c and pg_backup_tar.c (a file name).

The input is untrusted. Parsing either returns a `Toc` or raises `CorruptArchive`, `NewerArchive` or
`UnknownContent`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import cached_property

from pgbr.postgres.client.errors import NewerArchive, UnknownContent
from pgbr.postgres.dumpfiles.archive import cancellation, limits
from pgbr.postgres.dumpfiles.archive.database_properties import DatabaseProperties, parse_properties
from pgbr.postgres.dumpfiles.archive.entry import CLIENT_ENCODING, Entry, TextDecoder
from pgbr.postgres.dumpfiles.archive.grants import parse_grantees
from pgbr.postgres.dumpfiles.archive.large_objects import LargeObjectDirectory
from pgbr.postgres.dumpfiles.archive.reader import (
    INT_SIZES,
    MAX_PLAUSIBLE,
    ArchiveReader,
    Read,
    corrupt_toc_error,
)
from pgbr.postgres.versions import NEWEST_MAJOR, OLDEST_MAJOR

MAGIC = b"PGDMP"
MAX_FORMAT_VERSION = (1, 16)
# Written by pg_dump 8.4, the first version to record the section of each entry.
MIN_FORMAT_VERSION = (1, 11)
WITH_ALGORITHM = (1, 15)
WITH_TABLE_ACCESS_METHOD = (1, 14)
WITH_RELKIND = (1, 16)
READER_MAJORS = {(1, 16): 17, (1, 15): 16}
FORMATS = {1: "custom", 3: "tar", 5: "directory"}
COMPRESSIONS = ("none", "gzip", "lz4", "zstd")
SECTIONS = {1: "none", 2: "pre-data", 3: "data", 4: "post-data"}
# The limits for uploads.
MAX_ENTRIES = 1_000_000
MAX_DEPENDENCIES = 4_000_000  # in total; a typical entry has two or three
KIND = re.compile(rb"[A-Z<][A-Za-z <>_]{0,63}")
FILE = re.compile(rb"(?:[0-9]{1,10}\.dat(?:\.gz)?|blobs(?:_[0-9]{1,10})?\.toc)?")
NUMBER = re.compile(rb"[0-9]{1,10}")
MAX_DUMP_ID = 2**31 - 1

RELATIONS = frozenset({"TABLE", "FOREIGN TABLE", "VIEW", "MATERIALIZED VIEW", "SEQUENCE"})
LARGE_OBJECTS = frozenset({"BLOB", "BLOBS", "BLOB METADATA"})
STATISTICS_DATA = frozenset({"STATISTICS DATA", "EXTENDED STATISTICS DATA"})
# Entries whose restore creates no object, or none that stays locked.
NOT_LOCKED = frozenset(
    {"ENCODING", "STDSTRINGS", "SEARCHPATH", "DATABASE", "DATABASE PROPERTIES", "TABLE DATA", "BLOBS"}
    | {"MATERIALIZED VIEW DATA", "SEQUENCE SET", "SEQUENCE OWNED BY", "ACL", "DEFAULT ACL", "COMMENT"}
    | {"SECURITY LABEL", "TABLE ATTACH", "INDEX ATTACH", "ROW SECURITY", "DEFAULT"}
    | {"CHECK CONSTRAINT", "POLICY", "RULE", *STATISTICS_DATA}
)
# Locks per object. A table also has a TOAST table and its index, a type has an array type, a constraint has
# an index, and an extension has between ten and a thousand objects.
LOCKS_PER_KIND = {
    "TABLE": 3,
    "MATERIALIZED VIEW": 3,
    "TYPE": 2,
    "DOMAIN": 2,
    "CONSTRAINT": 2,
    "EXTENSION": 40,
}


@dataclass(frozen=True)
class Toc:
    """An archive's header and table of contents.

    - `format`: "custom", "tar" (a toc.dat, which may also be a directory archive's) or "directory".
    - `version`: the archive format version.
    - `compression`: the compression of the data inside the archive.
    - `server_version`, `client_version`: as PostgreSQL writes them, such as "16.4 (Debian 16.4-1)".
    - `created`: local time on the machine that ran pg_dump. The time zone is not recorded.
    - `entries`: in the order in which pg_restore processes them. Those of numerous large objects are folded.
    """

    format: str
    version: tuple[int, int, int]
    compression: str
    dbname: str
    server_version: str
    client_version: str
    created: datetime | None
    entries: tuple[Entry, ...]

    @property
    def server_major(self) -> int | None:
        """Return the server's major version, such as 17 for "17.2" or 9 for "9.6.24"."""
        return major_of(self.server_version)

    @property
    def reader_major(self) -> int:
        """Return the oldest major version of pg_restore that reads this archive, but at least 14."""
        return READER_MAJORS.get(self.version[:2], OLDEST_MAJOR)

    @property
    def encoding(self) -> str:
        """Return PostgreSQL's name for the encoding of the archive's text, or "" if it is not recorded."""
        setting = next((entry.definition for entry in self.entries if entry.kind == "ENCODING"), "")
        return found[1].upper() if (found := CLIENT_ENCODING.fullmatch(setting)) else ""

    def owners(self) -> set[str]:
        """Return the roles that own objects. pg_restore needs all of them unless run with --no-owner."""
        return {entry.owner for entry in self.entries if entry.owned}

    def grantees(self) -> set[str]:
        """Return the roles in privileges, policies and user mappings, excluding PUBLIC."""
        return set().union(*(parse_grantees(entry.kind, entry.definition) for entry in self.entries))

    def extensions(self) -> tuple[str, ...]:
        """Return the extension names, excluding plpgsql, which every database has."""
        names = {entry.name for entry in self.entries if entry.kind == "EXTENSION"}
        return tuple(sorted(names - {"plpgsql"}))

    def tablespaces(self) -> tuple[str, ...]:
        """Return the non-default tablespaces used by tables and indexes."""
        return tuple(sorted({entry.tablespace for entry in self.entries if entry.tablespace}))

    @cached_property
    def lockable(self) -> int:
        """Return a generous estimate of the locks that a single-transaction restore holds at its end."""
        return sum(
            _count_large_objects(entry) if entry.kind in LARGE_OBJECTS else LOCKS_PER_KIND.get(entry.kind, 1)
            for entry in self.entries
            if entry.kind not in NOT_LOCKED
        )

    @cached_property
    def data_only(self) -> bool:
        """Whether the archive has table data but no definitions that create tables."""
        kinds = {entry.kind for entry in self.entries}
        return "TABLE DATA" in kinds and not kinds & {"TABLE", "EXTENSION"}

    def database(self) -> DatabaseProperties | None:
        """Return the properties in the DATABASE entry, or None if it is missing or malformed."""
        for entry in self.entries:
            if entry.kind == "DATABASE":
                return parse_properties(entry.definition)
        return None

    def unfold(self, ids: Iterable[int]) -> Iterator[int]:
        """Yield each dump id, followed by those of the entries that were folded into it."""
        for dump_id in ids:
            yield dump_id
            yield from self.by_id[dump_id].folded

    @cached_property
    def by_id(self) -> dict[int, Entry]:
        return {entry.dump_id: entry for entry in self.entries}


def major_of(version: str) -> int | None:
    match = re.match(r"([0-9]{1,3})(?![0-9])", version)
    return int(match[1]) if match else None


def parse_toc(read: Read) -> Toc:
    """Parse a table of contents from a byte source, reading ahead past its end.

    `read(n)` must return up to n more bytes, or b"" at the end.
    """
    return read_toc(ArchiveReader(read))


def read_toc(reader: ArchiveReader) -> Toc:
    """Parse an archive's header and table of contents, leaving `reader` at the next byte."""
    text = TextDecoder()
    if reader.take(len(MAGIC)) != MAGIC:
        raise corrupt_toc_error("its header is missing")
    version = _read_version(reader)
    reader.int_size, reader.offset_size = _read_int_size(reader), _read_int_size(reader)
    archive_format = FORMATS.get(reader.byte())
    if archive_format is None:
        raise corrupt_toc_error("its format is unknown")
    compression = _read_compression(reader, version)
    created = _read_created(reader)
    names = reader.string(), reader.string(), reader.string()
    entries = _read_entries(reader, version, archive_format, text)
    # These can be decoded only now that the ENCODING entry has been read.
    dbname, server, client = map(text, names)
    return Toc(archive_format, version, compression, dbname, server, client, created, entries)


def _read_version(reader: ArchiveReader) -> tuple[int, int, int]:
    version = (reader.byte(), reader.byte(), reader.byte())
    written = f"{version[0]}.{version[1]}"
    if version[:2] > MAX_FORMAT_VERSION:
        raise NewerArchive(
            f"The archive has format version {written}, but client tools up to PostgreSQL {NEWEST_MAJOR} "
            f"read only versions up to {MAX_FORMAT_VERSION[0]}.{MAX_FORMAT_VERSION[1]}. Dump again with an "
            "older pg_dump, or upgrade pgbr."
        )
    if version[:2] < MIN_FORMAT_VERSION:
        raise UnknownContent(
            f"The archive has format version {written}, from a pg_dump older than 8.4. Restore it with "
            "client tools of that version, and dump again."
        )
    return version


def _read_int_size(reader: ArchiveReader) -> int:
    size = reader.byte()
    if size not in INT_SIZES:
        raise corrupt_toc_error(f"it declares an invalid integer size of {size} bytes")
    return size


def _read_compression(reader: ArchiveReader, version: tuple[int, int, int]) -> str:
    if version[:2] < WITH_ALGORITHM:
        return "gzip" if reader.integer() else "none"
    algorithm = reader.byte()
    if algorithm >= len(COMPRESSIONS):
        raise corrupt_toc_error("its compression method is unknown")
    return COMPRESSIONS[algorithm]


def _read_created(reader: ArchiveReader) -> datetime | None:
    second, minute, hour, day, month, year, _ = (reader.integer() for _ in range(7))
    try:
        return datetime(1900 + year, 1 + month, day, hour, minute, second)
    except ValueError, OverflowError:
        return None


def _read_entries(
    reader: ArchiveReader, version: tuple[int, int, int], archive: str, text: TextDecoder
) -> tuple[Entry, ...]:
    count = reader.integer()
    if not 0 <= count <= MAX_PLAUSIBLE:
        raise corrupt_toc_error(f"it declares an invalid count of {count} entries")
    if count > MAX_ENTRIES:
        limits.exceeded(f"{count:,} entries in its table of contents, more than {MAX_ENTRIES:,}")
    entries: dict[int, Entry] = {}
    directory = LargeObjectDirectory()
    dependencies = 0
    while count:
        cancellation.check_cancelled()
        start = reader.position
        entry = _read_entry(reader, version[:2], archive, text, MAX_DEPENDENCIES - dependencies)
        dependencies += len(entry.depends_on)
        if entry.dump_id in entries:
            raise corrupt_toc_error(f"it has two entries numbered {entry.dump_id}")
        count -= 1
        if directory.add(entry, reader, start, len(entries)):
            count -= directory.skip_similar(reader, count)
            continue
        entries[entry.dump_id] = entry
        if entry.kind == "ENCODING":
            text.set_encoding(entry.definition)
    return directory.merge(tuple(entries.values()))


def _read_entry(
    reader: ArchiveReader, version: tuple[int, int], archive: str, text: TextDecoder, limit: int
) -> Entry:
    dump_id, has_data = reader.integer(), reader.integer()
    reader.string()  # the OID of the catalog
    oid = reader.string() or b""
    name, kind = text(reader.string()), reader.string()
    section = SECTIONS.get(reader.integer())
    if not 0 < dump_id <= MAX_DUMP_ID or section is None or kind is None or not KIND.fullmatch(kind):
        raise corrupt_toc_error(f"entry {dump_id} is invalid")
    stored, drop, copy = reader.string() or b"", reader.string(), text(reader.string())
    schema, tablespace = text.decode_interned(reader.string()), text.decode_interned(reader.string())
    if version >= WITH_TABLE_ACCESS_METHOD:
        reader.string()
    if version >= WITH_RELKIND:
        reader.integer()
    owner = text.decode_interned(reader.string())
    reader.string()  # whether it is a table WITH OIDS
    depends_on = _read_dependencies(reader, limit)
    data_at = reader.offset() if archive == "custom" else None
    if archive != "custom" and not FILE.fullmatch(reader.string() or b""):
        # pg_restore would open any path given here, even with ../, and send its content to the target.
        raise corrupt_toc_error(f"entry {dump_id} refers to a data file that is not in the archive")
    return Entry(
        dump_id, text.decode_interned(kind), schema, name, owner, section, text(stored), copy, depends_on,
        bool(has_data), tablespace, bool(drop), data_at, text(drop),
        stored_definition=stored if kind == b"DATABASE PROPERTIES" or name.startswith("DATABASE ") else b"",
        table_oid=int(oid) if kind == b"TABLE" and NUMBER.fullmatch(oid) else 0,
    )  # fmt: skip


def _read_dependencies(reader: ArchiveReader, limit: int) -> tuple[int, ...]:
    """Read the dump ids that an archive entry depends on, in order and without duplicates."""
    found: dict[int, None] = {}
    while (written := reader.string()) is not None:
        cancellation.check_cancelled()
        # A larger id overflows to a negative int, which pg_restore uses as an index (CVE-2026-116314).
        if not NUMBER.fullmatch(written) or int(written) > MAX_DUMP_ID:
            raise corrupt_toc_error("a dependency is not an entry number")
        found[int(written)] = None
        if len(found) > limit:
            limits.exceeded(f"more than {MAX_DEPENDENCIES:,} dependencies between its entries")
    return tuple(found)


def _count_large_objects(entry: Entry) -> int:
    """Count an entry's large objects: one per line of a BLOB METADATA entry, or one per BLOB entry."""
    if entry.kind == "BLOB":
        return 1 + len(entry.folded)
    return entry.definition.count("\n") if entry.kind == "BLOB METADATA" else 0
