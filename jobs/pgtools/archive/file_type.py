"""Detection of a file's type from its first bytes, never its name, and parsing of a plain dump's header."""

from __future__ import annotations

import re

from jobs.pgtools.archive.tar import BLOCK, parse_header
from jobs.pgtools.archive.toc import MAGIC
from jobs.pgtools.errors import DamagedArchive, UnknownContent

# Matches comments and white space before the first statement. Possessive quantifiers prevent backtracking.
# Before Python 3.11.5, a possessive group keeps what its last, failed iteration consumed, unless it ends with
# (?!).
BLANK = re.compile(rb"(?:\s++|--[^\n]*+(?:\n|\Z)|/\*(?:[^*]++|\*(?!/)|(?!))*+\*/|(?!))++")
FIRST_WORDS = frozenset(
    b"""abort alter analyze begin call comment copy create delete do drop explain grant import insert lock
    merge reassign refresh reindex release reset revoke rollback savepoint security select set show start
    table truncate update vacuum values with""".split()
)
WORD = re.compile(rb"[A-Za-z]+")
SERVER = re.compile(rb"^-- Dumped from database version ([0-9][^\r\n]{0,200})", re.M)
CLIENT = re.compile(rb"^-- Dumped by pg_dump version ([0-9][^\r\n]{0,200})", re.M)

SUPPORTED_FORMATS_HINT = (
    "pgbr restores what pg_dump writes: custom, tar and directory (as a tar) archives, and plain SQL."
)

# Magic bytes of files that are mistaken for dumps, with advice for each.
SIGNATURES: tuple[tuple[bytes, str], ...] = (
    (b"PK\x03\x04", "a zip file. Unpack it first."),
    (b"PK\x05\x06", "an empty zip file."),
    (b"7z\xbc\xaf\x27\x1c", "a 7z file. Unpack it first."),
    (b"Rar!\x1a\x07", "a rar file. Unpack it first."),
    (b"\xfd7zXZ\x00", "compressed with xz. Decompress it first, or use gzip or zstd."),
    (b"BZh", "compressed with bzip2. Decompress it first, or use gzip or zstd."),
    (b"\x04\x22\x4d\x18", "compressed with lz4. Decompress it first, or use gzip or zstd."),
    (b"LZIP", "compressed with lzip. Decompress it first, or use gzip or zstd."),
    (b"\x1f\x9d", "compressed with compress. Decompress it first, or use gzip or zstd."),
    (b"\x1f\x8b\x08", "compressed twice. Decompress it once with gzip first."),
    (b"\x28\xb5\x2f\xfd", "compressed twice. Decompress it once with zstd first."),
    (b"Salted__", "encrypted with openssl. Decrypt it first."),
    (b"age-encryption.org/", "encrypted with age. Decrypt it first."),
    (b"-----BEGIN PGP", "encrypted with PGP. Decrypt it first."),
    (b"SQLite format 3\x00", "an SQLite database."),
    (b"MDMP", "a memory dump."),
    (b"\x89PNG\r\n\x1a\n", "a PNG image."),
    (b"\xff\xd8\xff", "a JPEG image."),
    (b"GIF8", "a GIF image."),
    (b"%PDF-", "a PDF document."),
    (b"\x7fELF", "a program."),
    (b"MZ", "a program for Windows."),
    (b"TAPE\x00", "a backup of Microsoft SQL Server."),
    (b"\xff\xfe", "text in UTF-16, as PowerShell's > writes it. Let pg_dump write it with --file instead."),
    (b"\xfe\xff", "text in UTF-16. Let pg_dump write it with --file instead."),
)

# The same for text files, matched at the start of the text and mostly case-insensitively.
TEXT_SIGNATURES: tuple[tuple[re.Pattern[bytes], str], ...] = (
    (re.compile(rb"-- (mysql|mariadb) dump|/\*m?!", re.I), "a dump of MySQL or MariaDB."),
    (re.compile(rb"<!doctype html|<html", re.I), "a web page, perhaps of a download that needed a login."),
    (re.compile(rb"<\?xml|<error>", re.I), "an XML document, perhaps the error message of a store."),
    (re.compile(rb"[{\[]"), "JSON."),
    (re.compile(rb"version https://git-lfs"), "a pointer of Git LFS, not the file itself."),
)
CLUSTER_DUMP_HEADER = b"-- PostgreSQL database cluster dump"
BOM = b"\xef\xbb\xbf"


def looks_like_sql(text: bytes) -> bool:
    """Return whether the text starts with an SQL statement or psql command, or is only comments.

    Leading comments are skipped.
    """
    blank = BLANK.match(text)
    rest = text[blank.end() :] if blank else text
    if word := WORD.match(rest):
        return word[0].lower() in FIRST_WORDS
    return rest.startswith((b"\\", b"(", b";")) or (not rest and bool(blank))


def parse_versions(head: bytes) -> tuple[str, str]:
    """Return the pg_dump and server versions from the header of a plain SQL dump.

    An example is ("17.6", "16.4 (Debian 16.4-1)"). A version that the header does not state is "".
    """
    client, server = CLIENT.search(head), SERVER.search(head)
    return _decode_match(client), _decode_match(server)


def _decode_match(match: re.Match[bytes] | None) -> str:
    return match[1].decode("utf-8", "backslashreplace").strip() if match else ""


def detect_format(head: bytes) -> str:
    """Return "custom", "tar" or "plain", given the first 64 KiB of the decompressed content.

    `head` is the whole content if that is shorter. "tar" means any kind of tar file. For anything else, raise
    `UnknownContent` with a description of what the file appears to be.
    """
    if not head:
        raise UnknownContent("The file is empty: whatever wrote it failed before its first byte.")
    if head.startswith(MAGIC):
        return "custom"
    if _is_tar(head):
        return "tar"
    for signature, description in SIGNATURES:
        if head.startswith(signature):
            raise _unknown_content_error(description)
    return _detect_text_format(head)


def _detect_text_format(head: bytes) -> str:
    if b"\0" in head:
        raise _unknown_content_error("binary data of no kind that pgbr knows.")
    start = head.removeprefix(BOM).lstrip()
    if CLUSTER_DUMP_HEADER in start[:200]:
        raise UnknownContent(
            "This is a dump of a whole server by pg_dumpall, with roles and several databases. Run it with"
            " psql on an empty server, or dump the one database with pg_dump."
        )
    for pattern, description in TEXT_SIGNATURES:
        if pattern.match(start):
            raise _unknown_content_error(description)
    if not looks_like_sql(start):
        raise _unknown_content_error(
            "text, but it does not begin as SQL does." if start else "blank: nothing but white space."
        )
    return "plain"


def _is_tar(head: bytes) -> bool:
    try:
        parse_header(head[:BLOCK])
    except DamagedArchive:
        return False
    return True


def _unknown_content_error(description: str) -> UnknownContent:
    return UnknownContent(
        f"This is no dump of PostgreSQL; it looks like {description} {SUPPORTED_FORMATS_HINT}"
    )
