"""Entries of an archive's table of contents, and the decoding of their text."""

from __future__ import annotations

import codecs
import re
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from pgbr.postgres.dumpfiles.archive import cancellation, limits

# Object kinds that have no separate owner. See _getObjectDescription in pg_backup_archiver.c.
OWNERLESS = frozenset(
    {"CAST", "CHECK CONSTRAINT", "CONSTRAINT", "DEFAULT", "FK CONSTRAINT", "INDEX", "RULE", "TRIGGER"}
    | {"ROW SECURITY", "POLICY", "USER MAPPING", "DATABASE PROPERTIES"}
)

# PostgreSQL encoding names (src/common/encnames.c) and their Python equivalents.
PYTHON_CODECS = {
    "EUC_CN": "gb2312", "EUC_JIS_2004": "euc_jis_2004", "EUC_JP": "euc_jp", "EUC_KR": "euc_kr",
    "ISO_8859_5": "iso8859_5", "ISO_8859_6": "iso8859_6", "ISO_8859_7": "iso8859_7",
    "ISO_8859_8": "iso8859_8", "KOI8R": "koi8_r", "KOI8U": "koi8_u", "SHIFT_JIS_2004": "shift_jis_2004",
    "LATIN1": "iso8859_1", "LATIN2": "iso8859_2", "LATIN3": "iso8859_3", "LATIN4": "iso8859_4",
    "LATIN5": "iso8859_9", "LATIN6": "iso8859_10", "LATIN7": "iso8859_13", "LATIN8": "iso8859_14",
    "LATIN9": "iso8859_15", "LATIN10": "iso8859_16", "BIG5": "big5", "GB18030": "gb18030", "GBK": "gbk",
    "JOHAB": "johab", "SJIS": "shift_jis", "UHC": "cp949", "UTF8": "utf-8",
    "WIN866": "cp866", "WIN874": "cp874", **{f"WIN125{n}": f"cp125{n}" for n in range(9)},
}  # fmt: skip
CLIENT_ENCODING = re.compile(r"SET client_encoding = '([A-Za-z0-9_]{1,20})';\s*")

# A decoded string can be four times its size in the archive: when it contains a character outside the Basic
# Multilingual Plane, or when every byte needs escaping, which is also slow. These limits are in bytes and
# apply to the whole table of contents of an upload.
MAX_WIDENED_BYTES, MAX_ESCAPED_BYTES = 256 << 20, 16 << 20
PIECE_BYTES = 1 << 16  # decoded in pieces because decoding holds the GIL
STR_OVERHEAD = 80  # bytes that Python adds to every str


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of an archive's table of contents.

    - `kind`: pg_dump's object type, such as "TABLE DATA".
    - `name`: pg_dump's tag, such as "table constraint" for a constraint or "TABLE name" for a comment.
    - `schema`, `owner`: "" if the object has none.
    - `has_data`: whether rows or large objects belong to the entry.
    - `data_at`: the byte offset of that data in a custom archive, if the archive records it.
    - `droppable`: whether the entry has a DROP statement, and so is an object in its own right.
    - `stored_definition`: the undecoded `definition`, only for entries that describe the database itself.
    - `folded`: the dump ids of further entries that this one stands for (see `large_objects`).
    - `table_oid`: the OID that a table had in the dumped database, or 0.
    """

    dump_id: int
    kind: str
    schema: str
    name: str
    owner: str
    section: str
    definition: str
    copy: str
    depends_on: tuple[int, ...]
    has_data: bool
    tablespace: str = ""
    droppable: bool = False
    data_at: int | None = None
    drop: str = ""  # the DROP statement
    stored_definition: bytes = b""
    folded: Sequence[int] = field(default=(), hash=False, repr=False)
    table_oid: int = field(default=0, compare=False)

    @property
    def owned(self) -> bool:
        """Return whether pg_restore sets this object's owner by default.

        The database itself does not count, because pgbr creates its own.
        """
        return self.droppable and bool(self.owner) and self.kind not in OWNERLESS | {"DATABASE"}


class TextDecoder:
    r"""A decoder for an archive's strings that uses UTF-8 until the ENCODING entry has been read.

    Invalid bytes are decoded as \xNN. Decoding raises `UploadLimitExceeded` if the strings together would
    need far more memory than their stored size, and `ArchiveReadCancelled` on cancellation.
    """

    def __init__(self) -> None:
        self._codec = "utf-8"
        self._shared: dict[bytes, str] = {}
        self._widened = self._escapes = 0

    def __call__(self, raw: bytes | None) -> str:
        if raw is None:
            return ""
        try:
            text = raw.decode(self._codec)
        except UnicodeDecodeError:
            text = "".join(self._decode_with_escapes(raw))
        self._widened += max(sys.getsizeof(text) - STR_OVERHEAD - len(raw), 0)
        if self._widened > MAX_WIDENED_BYTES:
            limits.exceeded(
                "definitions that expand to far more than their stored size, by over "
                f"{MAX_WIDENED_BYTES >> 20} MiB"
            )
        return text

    def _decode_with_escapes(self, raw: bytes) -> Iterator[str]:
        decoder = codecs.getincrementaldecoder(self._codec)("backslashreplace")
        for at in range(0, len(raw), PIECE_BYTES):
            cancellation.check_cancelled()
            text = decoder.decode(raw[at : at + PIECE_BYTES], final=at + PIECE_BYTES >= len(raw))
            self._escapes += text.count("\\x")
            if self._escapes > (limit := MAX_ESCAPED_BYTES // len("\\xNN")):
                limits.exceeded(f"more than {limit:,} bytes of definitions outside its declared encoding")
            yield text

    def decode_interned(self, raw: bytes | None) -> str:
        """Decode a value that repeats across entries, keeping only one copy in memory."""
        if not raw:
            return ""
        known = self._shared.get(raw)
        if known is None:
            known = self._shared[raw] = self(raw)
        return known

    def set_encoding(self, definition: str) -> None:
        """Switch to the encoding set by the ENCODING entry, or to UTF-8 if Python does not support it."""
        if match := CLIENT_ENCODING.fullmatch(definition):
            self._codec = PYTHON_CODECS.get(match[1].upper(), "utf-8")
            self._shared.clear()
