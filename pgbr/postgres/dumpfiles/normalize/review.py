"""Checks of a normalized script for damage that no layer can undo, wherever in the file it appears."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice, tee

from pgbr.postgres.client.errors import UnknownContent
from pgbr.postgres.client.tool_messages import ERROR, MESSAGE, failed_dump_error
from pgbr.postgres.dumpfiles.archive.file_type import BOM, DUMP_HEADER
from pgbr.postgres.dumpfiles.normalize.blocks import numbered_blocks
from pgbr.postgres.dumpfiles.normalize.encodings import (
    DECLARATION,
    UNCONVERTED,
    USE_FILE_OPTION,
    UTF8_NAMES,
    SavedAsUnicode,
    first_invalid_byte,
    garbling_code_page,
)
from pgbr.postgres.dumpfiles.normalize.layer import Layer
from pgbr.postgres.dumpfiles.normalize.line_endings import LineEndings
from pgbr.postgres.dumpfiles.normalize.terminal_output import TerminalOutput

_FOOTER = re.compile(rb"-- PostgreSQL database (?:cluster )?dump complete")
_CRLF_DUMP = re.compile(rb"-- PostgreSQL database dump(?: complete)?\r")
_CRLF_STATEMENT = re.compile(rb";\r\n")
_COMMENT = re.compile(rb"--[^\n]*+|/\*.*?(?:\*/|\Z)", re.S)
# What the usual code pages make of accented Latin letters and of quotation marks, and lost characters.
_GARBLED = re.compile("[├┬][^\0-\x7f─-╿]|├[╝╢╣║╗╜╛┤│▒]|Ã[\xa0-\xbf]|â€|ΓÇ|ÔÇ|\ufffd")
_GARBLED_SIGNS = "├┬Ã€Ç\ufffd"  # Each match has one, and looking for them is much faster.


def review_script(
    chunks: Iterator[bytes], layers: Sequence[Layer], warn: Callable[[str], None]
) -> Iterator[bytes]:
    """Yield an uploaded script unchanged, given the output of its `layers`.

    Call `warn` once for each kind of doubt. Raise `UnknownContent` for the output of a failed pg_dump and for
    text in an undeclared encoding, before the affected lines are yielded.
    """
    review, blocks = _Review(layers, warn), numbered_blocks(chunks)
    previous = b""
    while numbered := next(blocks, None):
        line, block = numbered
        review.check(line, block)
        if review.from_pg_dump and review.last_error:
            blocks, ahead = tee(blocks)
            following = [text for _, text in islice(ahead, 2)]
            del ahead  # It would keep every later block in memory.
            # pg_dump exits after an error. If the dump goes on, the message is somebody's data.
            if len(following) < 2 and not any(map(_FOOTER.search, [previous, block, *following])):
                raise failed_dump_error(review.last_error)
        yield block
        previous = block


def review_head(head: bytes, layers: Sequence[Layer], *, complete: bool) -> None:
    """Raise the errors of `review_script` that the start of a script proves, so that the upload fails."""
    if complete:
        deque(review_script(iter([head]), layers, lambda _: None), maxlen=0)
    else:
        _Review(layers, lambda _: None).check(1, head)


class _Review:
    def __init__(self, layers: Sequence[Layer], warn: Callable[[str], None]) -> None:
        kinds = {type(layer) for layer in layers}
        self._from_windows = bool(kinds & {SavedAsUnicode, LineEndings})
        self._is_converted = LineEndings in kinds
        self._has_stderr = TerminalOutput in kinds
        self._on_warning = warn
        self._warned: set[str] = set()
        self._started = self._seen_non_ascii = False
        self._encoding = "UTF8"
        self._expects_utf8 = True
        self.from_pg_dump = False
        self.last_error = b""  # in the latest block

    def check(self, line: int, block: bytes) -> None:
        if not self._started:
            self._started, self.from_pg_dump = True, bool(DUMP_HEADER.search(block))
        self._check_messages(line, block)
        if not self._is_converted:
            self._check_line_endings(line, block)
        self._check_encoding(line, block)

    def _warn(self, kind: str, line: int, text: str) -> None:
        if kind not in self._warned:
            self._warned.add(kind)
            self._on_warning(f"Line {line} {text}")

    def _check_messages(self, line: int, block: bytes) -> None:
        self.last_error = b""
        first = True
        for found in MESSAGE.finditer(block):
            at = found.start()
            starts_line = block[at - 1 : at] in (b"", b"\n")
            if error := ERROR.match(block, at, at + 2048):
                if self._has_stderr and starts_line:
                    raise failed_dump_error(error[0])
                self.last_error = error[0]
            if first and (starts_line or self._has_stderr):
                first = False
                self._warn(
                    "message",
                    line + block.count(b"\n", 0, at),
                    "has text that looks like a message of pg_dump. Inside a value or COPY data, such text "
                    "is restored as data. If the dump was created with 2>&1, create it again without.",
                )

    def _check_line_endings(self, line: int, block: bytes) -> None:
        # In the output of pg_dump, a carriage return is part of a value unless its own comments have one.
        pattern = _CRLF_DUMP if self.from_pg_dump else _CRLF_STATEMENT
        if b"\r" in block and (found := pattern.search(block)):
            self._warn(
                "line endings",
                line + block.count(b"\n", 0, found.start()),
                "ends with CRLF, but other lines end with LF. With mixed line endings, values and function "
                "bodies keep their carriage returns. To remove them, convert the file with dos2unix.",
            )

    def _check_encoding(self, line: int, block: bytes) -> None:
        at = 0
        if b"client_encoding" in block if self.from_pg_dump else _mentions_encoding(block):
            for found in DECLARATION.finditer(block):
                self._check_text(line, block[at : found.start()])
                line += block.count(b"\n", at, found.end())
                at, self._encoding = found.end(), found[1].decode().upper()
        self._check_text(line, block[at:])

    def _check_text(self, line: int, text: bytes) -> None:
        """Check text that has no declaration against the encoding in effect."""
        # A script can also set the encoding with set_config() or an option of COPY.
        if self._encoding not in UTF8_NAMES or (not self.from_pg_dump and _mentions_encoding(text)):
            self._expects_utf8 = False
        in_doubt = self._encoding not in UNCONVERTED and "declaration" not in self._warned
        if not (in_doubt or self._expects_utf8 or self._from_windows) or text.isascii():
            return
        if (invalid := first_invalid_byte(text)) >= 0:
            if self._expects_utf8 and not self._is_utf8_dump(text[:invalid]):
                _refuse_outside_comments(line, text)
            self._warned.add("declaration")  # The file was not saved as UTF-8.
            return
        self._expects_utf8 = self._expects_utf8 and not self._is_utf8_dump(text)
        if in_doubt:
            self._warn(
                "declaration",
                line + text.count(b"\n", 0, _first_non_ascii(text)),
                f"looks like UTF-8, but the file declares {self._encoding} and was read as that. If an "
                "editor saved it as UTF-8, the restored text is garbled: change client_encoding in the file "
                "to 'UTF8', and restore it again.",
            )
        elif self._from_windows and "garbled" not in self._warned:
            self._check_garbled(line, text.decode("utf-8", "ignore"))

    def _is_utf8_dump(self, valid: bytes) -> bool:
        """Return whether valid text proves that pg_dump wrote UTF-8, so any invalid byte is a bad value."""
        return self.from_pg_dump and not valid.replace(BOM, b"").isascii()

    def _check_garbled(self, line: int, text: str) -> None:
        found = _GARBLED.search(text) if any(sign in text for sign in _GARBLED_SIGNS) else None
        if not found and not self._seen_non_ascii and garbling_code_page(text):
            found = re.search(r"[^\0-\x7f]{1,4}", text)
        self._seen_non_ascii = True
        if found:
            self._warn(
                "garbled",
                line + text.count("\n", 0, found.start()),
                f"has text that looks garbled (“{found[0]}”), and was restored as it is. PowerShell causes "
                f"this by reading pg_dump's output with the console's code page. {USE_FILE_OPTION}",
            )


def _mentions_encoding(text: bytes) -> bool:
    lower = text.lower()
    return b"encoding" in lower or b"set names" in lower


def _first_non_ascii(text: bytes) -> int:
    return len(text) - len(text.lstrip(bytes(range(128))))


def _refuse_outside_comments(line: int, text: bytes) -> None:
    code = _COMMENT.sub(lambda comment: b"\n" * comment[0].count(b"\n"), text)
    if (at := first_invalid_byte(code)) >= 0:
        line += code.count(b"\n", 0, at)
        raise UnknownContent(
            f"Line {line} is not valid UTF-8 (byte 0x{code[at]:02x}). The file was probably saved as "
            "“ANSI”. Save it as UTF-8, or name its encoding at the top, in place of any other "
            "client_encoding: SET client_encoding = 'WIN1252';"
        )
