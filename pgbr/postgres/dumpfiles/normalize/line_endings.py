"""Reversal of the line ending conversions of Windows, editors and terminals.

A conversion affects every line break, including those in values, so a file counts as converted only if its
own lines end that way. A file whose lines end with LF keeps every carriage return.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from pgbr.postgres.client.errors import CorruptArchive, UnknownContent
from pgbr.postgres.dumpfiles.archive.file_type import DUMP_HEADER
from pgbr.postgres.dumpfiles.archive.tar import BLOCK
from pgbr.postgres.dumpfiles.archive.toc import MAGIC
from pgbr.postgres.dumpfiles.normalize.blocks import line_blocks
from pgbr.postgres.dumpfiles.normalize.encodings import BINARY_AS_TEXT, first_invalid_byte
from pgbr.postgres.dumpfiles.normalize.layer import Layer
from pgbr.postgres.dumpfiles.normalize.mixed_endings import CheckedConversion

_ENDINGS = (b"\r\r\r\n", b"\r\r\n", b"\r\n")
# A carriage return that is certainly not in a value: it follows a comment, a statement or unquoted text.
_CR_ENDS_LINE = re.compile(rb"--[^\r]*+\r|[^'\"$\r]*+\r|[^\r]*;\r")
# The replacement character and box-drawing characters, which code pages make of binary data.
_DECODED_BINARY = re.compile(rb"\xef\xbf\xbd|\xe2[\x94-\x96]")


@dataclass(frozen=True)
class LineEndings(Layer):
    """A conversion of a script's line `ending` to LF.

    The start of the file decides, and the conversion covers all of it, so that equal values stay equal.
    """

    ending: bytes

    def apply(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        return iter(CheckedConversion(chunks, self.ending))

    @property
    def _name(self) -> str:
        return self.ending.replace(b"\r", b"CR").replace(b"\n", b"LF").decode()

    @property
    def description(self) -> str:
        return f"with {self._name} line endings"

    @property
    def warning(self) -> str:
        return (
            f"The file has {self._name} line endings. pgbr converts them to LF, also inside values and "
            "function bodies."
        )


@dataclass(frozen=True)
class TerminalArchive(Layer):
    """The removal of the carriage return that a terminal writes before every LF byte of an archive."""

    def apply(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        for block in line_blocks(chunks):
            if _converted_length(block, b"\r\n") < len(block):
                raise CorruptArchive(
                    "Some LF bytes of this archive were converted to CRLF, which cannot be undone. Create "
                    "the dump again with pg_dump --file, and copy it in binary mode."
                )
            yield block.replace(b"\r\n", b"\n")

    @property
    def description(self) -> str:
        return "written through a terminal"

    @property
    def warning(self) -> str:
        return (
            "The archive was written through a terminal or copied as text. That turned every LF byte into "
            "CRLF, which pgbr reverses. Run docker exec, kubectl exec and ssh without -t."
        )


def detect_line_endings(head: bytes) -> Layer | None:
    """Return the layer for a script or an archive whose line endings were converted."""
    if b"\r" not in head:
        return None
    if head.startswith(MAGIC) or (head.startswith(b"toc.dat\0") and head.startswith(MAGIC, BLOCK)):
        return _detect_in_archive(head)
    if b"\0" in head:
        return None
    if b"\n" not in head:
        # The last byte can be the first half of a CRLF.
        return LineEndings(b"\r") if _CR_ENDS_LINE.match(head.rstrip(b"\r")) else None
    # pg_dump writes only LF, so its header is proof enough, whatever was appended.
    header = DUMP_HEADER.search(head)
    sample = head[: header.end()] if header else head
    return next((LineEndings(end) for end in _ENDINGS if _converted_length(sample, end) == len(sample)), None)


def _detect_in_archive(head: bytes) -> Layer | None:
    # The table of contents of an intact archive has SET statements that end with a bare LF.
    if b";\r\n" not in head or _converted_length(head, b"\r\n") < len(head):
        return None
    if first_invalid_byte(head) < 0 and _DECODED_BINARY.search(head):
        raise UnknownContent(BINARY_AS_TEXT)
    return TerminalArchive()


def _converted_length(text: bytes, ending: bytes) -> int:
    """Return the offset of the first LF that is not part of `ending`, or the length of the text."""
    if text.count(ending) == text.count(b"\n"):
        return len(text)
    found = re.search(rb"\n(?<!" + ending + rb")", text)
    return found.start() if found else len(text)
