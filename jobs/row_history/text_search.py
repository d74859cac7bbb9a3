"""Finding a text in the values of changed rows, in any letter case.

Texts, JSON and arrays of text have their characters in their stored bytes, which rules out most values
quickly. The temporary server prints the others, and the compressed ones, and its text decides.
A UUID or a network address is also looked for as the bytes that its own type stores.
"""

from __future__ import annotations

import re
import unicodedata
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable

from jobs.repair.decoding.decoder import Codec
from jobs.row_history.display import excerpt
from jobs.row_history.identifiers import Identifier
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.wal.rows import content_of, is_compressed, plain_size

MAX_PRINTED_BYTES = 16 * 2**20  # at a time
MAX_MISSES = 500_000  # They take about 50 MB.
REPLACEMENT = "\ufffd"  # for bytes that cannot be decoded
ESCAPE = re.compile(r'\\u([0-9a-fA-F]{4})|\\(["/\\])')  # as in JSON: \u00f8, \" or \/
# People type neither the Turkish forms of "i", nor the spaces and apostrophes that editors put in.
ALIKE = {"i\u0307": "i", "\u0131": "i", "\u00a0": " ", "\u2019": "'"}

StoredValue = tuple[Codec, bytes]


def fold(text: str) -> str:
    """Return a form that is equal for texts which differ only in letter case or in JSON's escapes."""
    if "\\" in text:
        text = ESCAPE.sub(lambda found: found[2] or chr(int(found[1], 16)), text)
        # JSON escapes an emoji as two halves.
        text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    if text.isascii():
        return text.lower()
    text = unicodedata.normalize("NFC", text.casefold())
    for special, plain in ALIKE.items():
        text = text.replace(special, plain)
    return text


class TextTest:
    """`encoding` is PostgreSQL's name for that of the database. `match_underscores` is as in a query."""

    identifier: Identifier | None = None

    def __init__(self, text: str, encoding: str, *, match_underscores: bool = False) -> None:
        text = fold(text)
        words = text.split(" ") if match_underscores else [text]
        self._pattern = re.compile("[ _]".join(map(re.escape, words)))
        self._word = max(words, key=len)
        self._encoding = "utf-8" if encoding == "SQL_ASCII" else PYTHON_CODECS.get(encoding)
        # In EUC, one stray byte before a text changes all of its characters.
        self._can_read_rows = not encoding.startswith("EUC") and REPLACEMENT not in text
        self._misses: set[int] = set()  # the hashes of compressed values that lack the text

    def may_be_in_row(self, row: bytes) -> bool:
        """Test all bytes of a row, which says nothing about its compressed or TOAST values."""
        if not (self._can_read_rows and self._encoding):
            return True
        text = row.decode(self._encoding, "ignore")
        if text.isascii() and "\\" not in text:
            return self._word in text.lower()
        # The bytes next to a value can look like an accent or an escape, and so change its outer characters.
        return self._word[1:-1] in fold(row.decode(self._encoding, "replace"))

    def may_be_in(self, codec: Codec | None, datum: bytes) -> bool:
        if is_compressed(datum) or self._encoding is None:
            return hash((codec, datum)) not in self._misses
        return self._position_in(content_of(datum).decode(self._encoding, "replace")) >= 0

    def find_unprinted(self, datum: bytes) -> str:
        """Return the part around the text in a value whose type the temporary server lacks, or ""."""
        if is_compressed(datum) or self._encoding is None:
            return ""
        text = content_of(datum).decode(self._encoding, "replace")
        position = self._position_in(text)
        return _around(text, position) if position >= 0 and "\0" not in text else ""

    def find(self, values: Iterable[StoredValue]) -> dict[StoredValue, str]:
        """Return the part around the text for each value that contains it."""
        batches: dict[tuple[Codec, int], list[bytes]] = defaultdict(list)
        size = 0
        for codec, datum in set(values):
            size += plain_size(datum)
            batches[codec, size // MAX_PRINTED_BYTES].append(datum)
        if len(self._misses) > MAX_MISSES:
            self._misses.clear()
        found = {}
        for (codec, _), datums in batches.items():
            for datum, text in codec.texts(datums).items():
                position = self._position_in(text)
                if position >= 0:
                    found[codec, datum] = _around(text, position)
                else:
                    self._misses.add(hash((codec, datum)))
        return found

    def _position_in(self, text: str) -> int:
        """Return where the folded form of a text has the searched one, or -1."""
        found = self._pattern.search(fold(text))
        return found.start() if found else -1


class IdentifierTest(TextTest):
    """Finds an identifier's stored bytes as well as its spellings."""

    identifier: Identifier

    def __init__(self, identifier: Identifier, encoding: str) -> None:
        super().__init__(identifier.word, encoding)
        self.identifier = identifier
        self._pattern = re.compile(identifier.pattern)

    def may_be_in_row(self, row: bytes) -> bool:
        return self.identifier.stored in row or super().may_be_in_row(row)

    def may_be_in(self, codec: Codec | None, datum: bytes) -> bool:
        return self.identifier.stored in datum or super().may_be_in(codec, datum)


def _around(text: str, position: int) -> str:
    """`position` is in the folded text, whose length can differ."""
    if len(fold(text)) != len(text):
        position = bisect_left(range(len(text)), position, key=lambda end: len(fold(text[:end])))
    return excerpt(text, position).with_marks
