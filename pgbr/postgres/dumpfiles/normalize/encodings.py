"""Conversion of scripts that an editor or PowerShell saved as Unicode, whatever encoding they declare."""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain

from pgbr.postgres.client.errors import UnknownContent
from pgbr.postgres.dumpfiles.archive.toc import MAGIC
from pgbr.postgres.dumpfiles.normalize.blocks import line_blocks
from pgbr.postgres.dumpfiles.normalize.layer import Layer

DECLARATION = re.compile(
    rb"(?:^|(?<=\r))(?:SET (?:client_encoding ?(?:=|TO)|NAMES)|\\encoding) *'?([\w-]{1,20})", re.I | re.M
)
# The declaration of each further dump, as in a pg_dumpall file. Inside a value, its quotes would be doubled.
_DUMP_DECLARATION = re.compile(
    rb"(-- PostgreSQL database dump[\r\n][^']{0,1000}SET client_encoding = ')(?!SQL_ASCII)\w+"
)
_FIRST_OBJECT = re.compile(rb"[\r\n](?:CREATE|INSERT|COPY|DO)\s", re.I)
# The server converts no text in these encodings.
UTF8_NAMES = frozenset({"UTF8", "UTF-8", "UNICODE"})
UNCONVERTED = UTF8_NAMES | {"SQL_ASCII"}
# The single-byte code pages of Windows consoles, with which PowerShell decodes a program's output.
_CODE_PAGES = ("CP437", "CP850", "CP852", "CP857", "CP775", "CP737", "CP866", "CP1252", "CP1250", "CP1251")
_NON_ASCII = re.compile(r"[^\0-\x7f]{1,12}")

USE_FILE_OPTION = "Create the dump again with pg_dump --file instead of > or |."
BINARY_AS_TEXT = (
    "This is a binary file, such as a pg_dump archive, that was saved as text, as PowerShell's > operator "
    f"does. That loses bytes, so it cannot be restored. {USE_FILE_OPTION}"
)


@dataclass(frozen=True)
class SavedAsUnicode(Layer):
    """A conversion from `codec` to UTF-8 without a byte order mark.

    `declared` is the other encoding that the script sets at its start, or "". That setting becomes UTF8.
    """

    codec: str
    declared: str = ""

    def apply(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        blocks = line_blocks(chunks if self.codec == "UTF-8" else self._transcode(chunks))
        if self.codec != "UTF-8":
            blocks = _refuse_mojibake(blocks, self.codec)
        first = next(blocks, b"").removeprefix(codecs.BOM_UTF8)
        if self.declared and (found := DECLARATION.search(first)):
            first = first[: found.start(1)] + b"UTF8" + first[found.end(1) :]
        for block in chain([first], blocks):
            yield _DUMP_DECLARATION.sub(rb"\1UTF8", block) if self.declared else block

    def _transcode(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        try:
            for text in codecs.iterdecode(chunks, self.codec):
                yield text.encode()
        except UnicodeDecodeError as error:
            raise UnknownContent(
                f"The file starts as {self._name} text, but part of it is not. It is truncated, or files "
                "with different encodings were joined. Use a complete copy, saved as UTF-8."
            ) from error

    @property
    def _name(self) -> str:
        return "UTF-8 with a BOM" if self.codec == "UTF-8" else self.codec[:6]

    @property
    def description(self) -> str:
        return f"saved as {self._name}"

    @property
    def warning(self) -> str:
        if self.declared:
            return (
                f"The file declares the encoding {self.declared}, but was saved as {self._name}. pgbr "
                "ignores the declaration. Check accented and non-Latin text after the restore."
            )
        if self.codec == "UTF-8":
            return ""
        return (
            f"The file was saved as {self._name}. pgbr converts it to UTF-8. If PowerShell wrote it, check "
            "accented and non-Latin text after the restore."
        )


def detect_unicode(head: bytes) -> Layer | None:
    """Return the layer for UTF-16, UTF-32 or UTF-8 with a byte order mark."""
    detected = json.detect_encoding(head)
    codec = detected.upper().removesuffix("-SIG")
    text = head.decode(detected, "replace").encode()
    # Without a byte order mark, the zero bytes may be those of a binary file.
    if detected == "utf-8" or (detected.endswith(("-le", "-be")) and not re.match(rb"[	-~]{2}", text)):
        return None
    # A zero byte further down is reported with its line, like that of any other script.
    if text.startswith(MAGIC) or b"\0" in text[:16] or b"\n" + MAGIC + b"\x01" in text:
        raise UnknownContent(BINARY_AS_TEXT)
    if codec == "UTF-8" and first_invalid_byte(head) >= 0:
        return SavedAsUnicode(codec)  # The mark is wrong, so the declaration may be right.
    found = DECLARATION.search(text)
    declared = found[1].decode().upper() if found and not _FIRST_OBJECT.search(text, 0, found.start()) else ""
    return SavedAsUnicode(codec, "" if declared in UNCONVERTED else declared)


def first_invalid_byte(text: bytes) -> int:
    """Return the offset of the first byte that is not UTF-8, or -1. The last character may be incomplete."""
    try:
        codecs.getincrementaldecoder("utf-8")().decode(text)
    except UnicodeDecodeError as error:
        return error.start
    return -1


def _refuse_mojibake(blocks: Iterator[bytes], codec: str) -> Iterator[bytes]:
    """Yield UTF-8 blocks, and raise `UnknownContent` if the first non-ASCII block is garbled throughout.

    Reversing the damage would be a guess: several code pages can fit, and the database itself can hold such
    text.
    """
    for block in blocks:
        if not block.isascii() and (text := block.decode().replace("\ufeff", "")) and not text.isascii():
            if page := garbling_code_page(text):
                sample = _NON_ASCII.findall(text)[0]
                raise UnknownContent(
                    f"The text in this {codec[:6]} file is garbled, as in “{sample}”. PowerShell read "
                    f"pg_dump's output with the console's code page, probably {page}. {USE_FILE_OPTION} Or "
                    f"repair this file with: iconv -f {codec[:6]} -t {page} FILE. If the text is correct, "
                    "save the file as UTF-8."
                )
            yield block
            break
        yield block
    yield from blocks


def garbling_code_page(text: str) -> str:
    """Return a code page that turns some UTF-8 text into this non-ASCII text, or "" if none does."""
    for page in _CODE_PAGES:
        try:
            if not codecs.getincrementaldecoder("utf-8")().decode(text.encode(page)).isascii():
                return page
        except UnicodeError:
            continue
    return ""
