"""Detection of a file's type from its first bytes, never its name, and parsing of a plain dump's header."""

from __future__ import annotations

import re

from pgbr.postgres.client.errors import CorruptArchive, UnknownContent
from pgbr.postgres.dumpfiles.archive.tar import BLOCK, parse_header
from pgbr.postgres.dumpfiles.archive.toc import MAGIC

# Matches comments and white space before the first statement. Possessive quantifiers prevent backtracking.
BLANK = re.compile(rb"(?:\s++|--[^\n]*+(?:\n|\Z)|/\*(?:[^*]++|\*(?!/))*+\*/)++")
FIRST_WORDS = frozenset(
    b"""abort alter analyze begin call comment copy create delete do drop explain grant import insert lock
    merge reassign refresh reindex release repack reset revoke rollback savepoint security select set show
    start table truncate update vacuum values with""".split()
)
WORD = re.compile(rb"[A-Za-z]+")
SERVER = re.compile(rb"^-- Dumped from database version ([0-9][^\r\n]{0,200})", re.M)
CLIENT = re.compile(rb"^-- Dumped by pg_dump version ([0-9][^\r\n]{0,200})", re.M)

SUPPORTED_FORMATS_HINT = (
    "pgbr restores the output of pg_dump: plain SQL, and custom, tar and directory archives (the last "
    "packed with tar or zip)."
)

# Magic bytes of files that are mistaken for dumps, with advice for each.
SIGNATURES: tuple[tuple[bytes, str], ...] = (
    (b"PK\x05\x06", "an empty zip file."),
    (b"7z\xbc\xaf\x27\x1c", "a 7z file. Unpack it first."),
    (b"Rar!\x1a\x07", "a rar file. Unpack it first."),
    (b"\x02\x21\x4c\x18", "a file in lz4's legacy format. Decompress it first, or use gzip or zstd."),
    (b"\x5d\x00\x00", "a file compressed with lzma. Decompress it first, or use gzip or zstd."),
    (b"LZIP", "a file compressed with lzip. Decompress it first, or use gzip or zstd."),
    (b"\x1f\x9d", "a file compressed with compress. Decompress it first, or use gzip or zstd."),
    (b"Salted__", "a file encrypted with openssl. Decrypt it first."),
    (b"age-encryption.org/", "a file encrypted with age. Decrypt it first."),
    (b"-----BEGIN PGP", "a file encrypted with PGP. Decrypt it first."),
    (b"SQLite format 3\x00", "an SQLite database."),
    (b"MDMP", "a memory dump."),
    (b"\x89PNG\r\n\x1a\n", "a PNG image."),
    (b"\xff\xd8\xff", "a JPEG image."),
    (b"GIF8", "a GIF image."),
    (b"%PDF-", "a PDF document."),
    (b"\x7fELF", "a program."),
    (b"MZ", "a Windows program."),
    (b"TAPE\x00", "a Microsoft SQL Server backup."),
    (b"\xff\xfe", "text in UTF-16, which PowerShell's > operator writes. Run pg_dump with --file instead."),
    (b"\xfe\xff", "text in UTF-16. Run pg_dump with --file instead."),
)

# The same for text files, matched at the start of the text and mostly case-insensitively.
TEXT_SIGNATURES: tuple[tuple[re.Pattern[bytes], str], ...] = (
    (re.compile(rb"-- (mysql|mariadb) dump|/\*m?!", re.I), "a MySQL or MariaDB dump."),
    (re.compile(rb"<!doctype html|<html", re.I), "a web page, perhaps the login page of a download site."),
    (
        re.compile(rb"<\?xml|<error>", re.I),
        ("an XML document, perhaps an error response from an object store."),
    ),
    (re.compile(rb"[{\[]"), "JSON."),
    (re.compile(rb"UEdETVA|H4sI|LS0KLS0g"), "a dump that was encoded with base64. Decode it first."),
    (re.compile(rb"version https://git-lfs"), "a Git LFS pointer instead of the file itself."),
)
DUMP_HEADER = re.compile(rb"^-- PostgreSQL database (?:cluster )?dump\r{0,3}\n", re.M)
BOM = b"\xef\xbb\xbf"

# Syntax of other database systems that PostgreSQL rejects. The name of a tool in a comment proves nothing,
# because it stays there when a script is ported.
DIALECTS: tuple[tuple[re.Pattern[bytes], str], ...] = (
    (re.compile(rb"^PRAGMA \w|\bKEY AUTOINCREMENT\b", re.I | re.M), "SQLite"),
    (
        re.compile(
            rb"^SET (?:@|SQL_MODE ?=|FOREIGN_KEY_CHECKS ?=|NAMES utf8)|\) ?ENGINE ?= ?\w+ ?[;DA]"
            rb"|^(?:USE|(?:CREATE|DROP) (?:TABLE|DATABASE|SCHEMA)|INSERT INTO)[A-Z ]{1,20}`",
            re.I | re.M,
        ),
        "MySQL or MariaDB",
    ),
    (
        re.compile(
            rb"^SET (?:ANSI_NULLS|QUOTED_IDENTIFIER|IDENTITY_INSERT|NOCOUNT) "
            rb"|^(?:USE|(?:CREATE|DROP) (?:TABLE|DATABASE)|INSERT(?: INTO)?) \[",
            re.I | re.M,
        ),
        "Microsoft SQL Server",
    ),
)
QUOTED_OR_COMMENT = re.compile(rb"""'[^']*+'?|"[^"]*+"?|--[^\n]*+|/\*.*?(?:\*/|\Z)""", re.S)
# After these, finding the end of a value takes a lexer.
HARD_TO_SCAN = re.compile(rb"\$\w{0,63}\$|\\'|\bstdin\b", re.I)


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
        raise UnknownContent("The file is empty. The command that created it probably failed.")
    if head.startswith(MAGIC):
        return "custom"
    if is_tar(head):
        return "tar"
    for signature, description in SIGNATURES:
        if head.startswith(signature):
            raise _unknown_content_error(description)
    return _detect_text_format(head)


def _detect_text_format(head: bytes) -> str:
    if (zero := head.find(b"\0")) >= 0:
        if looks_like_sql(head[:zero]) and (lines := head.count(b"\n", 0, zero)):
            raise UnknownContent(
                f"Line {lines + 1} has a zero byte, which PostgreSQL does not allow in text. Remove it. If "
                "files were joined, save all of them as UTF-8 first."
            )
        raise _unknown_content_error("binary data in an unknown format.")
    start = head.removeprefix(BOM).lstrip()
    for pattern, description in TEXT_SIGNATURES:
        if pattern.match(start):
            raise _unknown_content_error(description)
    if system := _other_dialect(start):
        raise UnknownContent(
            f"This is not a PostgreSQL dump. It looks like a script for {system}, whose SQL PostgreSQL "
            "cannot run. Convert that database first, for example with pgloader."
        )
    if not looks_like_sql(start):
        raise _unknown_content_error(
            "text that is not SQL." if start else "a blank file with only white space."
        )
    return "plain"


def _other_dialect(text: bytes) -> str:
    """Return the database system whose syntax the start of a script uses, or "" for PostgreSQL."""
    if DUMP_HEADER.search(text):
        return ""
    code = QUOTED_OR_COMMENT.sub(b"''", HARD_TO_SCAN.split(text, maxsplit=1)[0])
    return next((system for pattern, system in DIALECTS if pattern.search(code)), "")


def is_tar(head: bytes) -> bool:
    try:
        parse_header(head[:BLOCK])
    except CorruptArchive:
        return False
    return True


def _unknown_content_error(description: str) -> UnknownContent:
    return UnknownContent(
        f"This is not a PostgreSQL dump. It looks like {description} {SUPPORTED_FORMATS_HINT}"
    )
