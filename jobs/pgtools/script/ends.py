"""Detection of a plain dump that was truncated between two statements."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

_KEPT = 4096
_BEGINS = re.compile(rb"^-- PostgreSQL database dump\r?$", re.MULTILINE)
_ENDS = b"-- PostgreSQL database dump complete"


class Ends:
    """An iterable that passes chunks through and remembers the first and last bytes."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = chunks
        self._first = self._last = b""

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self._chunks:
            self._first += chunk[: _KEPT - len(self._first)]
            self._last = chunk[-_KEPT:] if len(chunk) >= _KEPT else (self._last + chunk)[-_KEPT:]
            yield chunk

    @property
    def from_pg_dump(self) -> bool:
        """Whether the script starts with the header that pg_dump and pg_restore write."""
        return bool(_BEGINS.search(self._first))

    @property
    def cut_off(self) -> bool:
        """Return whether the script has pg_dump's header but lacks its closing comment."""
        return self.from_pg_dump and _ENDS not in self._last
