"""Detection of a plain dump that was truncated between two statements."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

_KEPT_BYTES = 4096
_HEADER = re.compile(rb"^-- PostgreSQL database dump\r?$", re.MULTILINE)
_FOOTER = b"-- PostgreSQL database dump complete"


class TruncationDetector:
    """A pass-through iterable that detects a truncated SQL dump from its first and last bytes."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = chunks
        self._first = self._last = b""

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self._chunks:
            self._first += chunk[: _KEPT_BYTES - len(self._first)]
            self._last = (self._last + chunk[-_KEPT_BYTES:])[-_KEPT_BYTES:]
            yield chunk

    @property
    def from_pg_dump(self) -> bool:
        """Whether the script starts with the header that pg_dump and pg_restore write."""
        return bool(_HEADER.search(self._first))

    @property
    def is_truncated(self) -> bool:
        """Return whether the script has pg_dump's header but lacks its closing comment."""
        return self.from_pg_dump and _FOOTER not in self._last
