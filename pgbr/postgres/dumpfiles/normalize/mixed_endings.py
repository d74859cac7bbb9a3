"""Protection of the values in a file with LF line endings that was appended to one with other endings.

Each statement shows by its own last line which part it is in. If that line ends with a bare LF, a CRLF in one
of its values may be data. A bare LF inside a value says nothing, because the statement does not end there.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

from pgbr.postgres.client.errors import UnknownContent
from pgbr.postgres.dumpfiles.normalize.blocks import BLOCK_BYTES, line_blocks
from pgbr.postgres.dumpfiles.script.buffer import check_statement_size
from pgbr.postgres.dumpfiles.script.errors import ScriptError
from pgbr.postgres.dumpfiles.script.items import CopyData, Statement
from pgbr.postgres.dumpfiles.script.lexer import statement_words
from pgbr.postgres.dumpfiles.script.scanner import Scanner

BARE = b"\0"
CONVERTED = b"\1"


class CheckedConversion:
    """A script with `ending` converted to LF. Iterating raises `UnknownContent` before a doubtful value."""

    def __init__(self, chunks: Iterator[bytes], ending: bytes) -> None:
        self._blocks = line_blocks(chunks)
        self._ending = ending
        self._endings = bytearray(CONVERTED)  # BARE or CONVERTED for each line from `_first_line` on
        self._first_line = 0
        self._unchecked: deque[tuple[int, bytes]] = deque()  # blocks, each with the next line's number

    def __iter__(self) -> Iterator[bytes]:
        with suppress(ScriptError):  # The load stops there too, and reports it.
            yield from self._checked_blocks()
        yield from (block for _, block in self._unchecked)
        yield from (block.replace(self._ending, b"\n") for block in self._blocks)

    def _checked_blocks(self) -> Iterator[bytes]:
        scanner = Scanner(self._read(), on_stray=lambda _line, _name: None)
        in_lf_part = False
        for item in scanner:
            if not isinstance(item, Statement | CopyData):
                continue
            if isinstance(item, Statement):
                scanner.follow_setting(item)
                in_lf_part = self._ends_with_lf(item)
            if in_lf_part:
                self._check_values(item)
            text = item.text if isinstance(item, Statement) else item.data
            last_line = item.line + text.count(b"\n")
            while self._unchecked and self._unchecked[0][0] <= last_line:
                yield self._unchecked.popleft()[1]
            del self._endings[: item.line - 1 - self._first_line]
            self._first_line = item.line - 1

    def _read(self) -> Iterator[bytes]:
        for block in self._blocks:
            converted = block.replace(self._ending, b"\n")
            if block.count(self._ending) == converted.count(b"\n"):
                self._endings += CONVERTED * converted.count(b"\n")
            else:
                self._endings.extend(end != b"\n" for end in re.findall(self._ending + b"|\n", block))
            line = self._first_line + len(self._endings)
            self._unchecked.append((line, converted))
            yield converted
            # Bound the memory for endless comments. The scanner may read ahead by twice a statement's size.
            check_statement_size(len(self._unchecked) * BLOCK_BYTES // 4, line)

    def _ends_with_lf(self, item: Statement) -> bool:
        # The last line of a file may have no ending, and the line before the statement then decides.
        last = self._endings_of(item.line + item.text.count(b"\n"), 1)
        return (last or self._endings_of(item.line - 1, 1)) == BARE

    def _endings_of(self, line: int, count: int) -> bytearray:
        start = line - self._first_line
        return self._endings[start : start + count]

    def _check_values(self, item: Statement | CopyData) -> None:
        if isinstance(item, CopyData):
            self._refuse_converted(item.line, item.data.count(b"\n"))
        elif CONVERTED in self._endings_of(item.line, item.text.count(b"\n")):
            line = item.line
            position = 0
            for word in statement_words(item):  # Only quoted text can have a line break inside a word.
                line += item.text.count(b"\n", position, word.start)
                position = word.start
                self._refuse_converted(line, item.text.count(b"\n", word.start, word.end))

    def _refuse_converted(self, line: int, count: int) -> None:
        if (offset := self._endings_of(line, count).find(CONVERTED)) >= 0:
            raise UnknownContent(
                f"The file has mixed line endings, so the carriage return in a value on line {line + offset} "
                "may be data or a line ending. If the file was joined from several, convert those that have "
                "CRLF line endings with dos2unix (mac2unix for CR), and join them again. If no value should "
                "have a carriage return, convert the whole file."
            )
