"""A sliding buffer over the input of the script scanner."""

from __future__ import annotations

from collections.abc import Iterable

from jobs.pgtools.script.encodings import mask_multibyte, needs_masking
from jobs.pgtools.script.errors import ScriptError

MAX_STATEMENT_BYTES = 64 << 20
BYTE_ORDER_MARK = b"\xef\xbb\xbf"


class ScriptBuffer:
    """A sliding buffer over an SQL script that is read in chunks.

    `text[start:]` is the unconsumed input, which starts on `line` (counted from 1).
    """

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self.text = b""
        self.start = 0
        self.line = 1
        self.ended = False
        self._chunks = iter(chunks)
        self._encoding = "UTF8"
        self._seen: bytes | None = None
        while len(self.text) < len(BYTE_ORDER_MARK) and self.read_more():
            pass
        if self.text.startswith(BYTE_ORDER_MARK):
            self.start = len(BYTE_ORDER_MARK)

    @property
    def masked_text(self) -> bytes:
        """Return the text to scan: `text` with ambiguous multibyte characters masked from `start` on."""
        if not needs_masking(self._encoding):
            return self.text
        if self._seen is None:
            self._seen = self.text[: self.start] + mask_multibyte(self.text[self.start :], self._encoding)
        return self._seen

    @property
    def encoding(self) -> str:
        """Return the encoding of the unconsumed text, as the server reports client_encoding."""
        return self._encoding

    @encoding.setter
    def encoding(self, name: str) -> None:
        if name != self._encoding:
            self._encoding, self._seen = name, None

    def read_more(self) -> bool:
        """Discard consumed text, reset `start` to 0 and read more. Return False at the end of the input.

        The unconsumed text is at least doubled, so rescanning it after each call takes linear time overall.
        """
        waiting = self.text[self.start :]
        if len(waiting) > MAX_STATEMENT_BYTES:
            raise ScriptError(
                self.line, f"a statement of more than {MAX_STATEMENT_BYTES >> 20} MB, or text that is no SQL."
            )
        pieces, length = [waiting], 0
        while not self.ended and length <= len(waiting):
            piece = next(self._chunks, None)
            self.ended = piece is None
            pieces.append(piece or b"")
            length += len(piece or b"")
        self.text, self.start = b"".join(pieces), 0
        self._seen = None
        return length > 0

    def advance(self, end: int) -> None:
        """Consume the text up to offset `end`.

        Raise `ScriptError` at a zero byte, because psql would ignore the rest of that line.
        """
        zero = self.text.find(b"\0", self.start, end)
        self.line += self.text.count(b"\n", self.start, end if zero < 0 else zero)
        if zero >= 0:
            raise ScriptError(self.line, "it holds a zero byte: this is no text, or UTF-16. Use UTF-8.")
        self.start = end
