"""The rows on a table's pages, as far as the WAL has shown them.

With full_page_writes, a page's first change after a checkpoint logs its image. That image and the rows
written since are enough to find any row that a later record changes. Pruning can be ignored, because it keeps
the numbers of the remaining rows, and a number that is reused is overwritten.
"""

from __future__ import annotations

import marshal
import os
import tempfile
from pathlib import Path
from typing import IO

from pgbr.postgres.wal.page_images import decompress_image
from pgbr.postgres.wal.records import PAGE_BYTES, row_in_image

MAX_HELD_BYTES = 128 * 2**20  # of images and rows in memory
ROW_OVERHEAD = 100  # Python's bytes for each

Place = tuple[IO[bytes], int, int]  # a file, a size and an offset


class Page:
    """`lsn` is that of the record that began it. `rows` is empty while they are `spilled`."""

    __slots__ = ("compression", "image", "lsn", "rows", "spilled")

    def __init__(self, lsn: int, image: bytes | Place, compression: int) -> None:
        self.lsn, self.image, self.compression = lsn, image, compression
        self.rows: dict[int, bytes | None] = {}
        self.spilled: Place | None = None


class PageStore:
    """Moves what exceeds `MAX_HELD_BYTES` to nameless files in `folder`. It must be closed."""

    def __init__(self, folder: Path) -> None:
        self.pages: dict[bytes, Page] = {}
        self._folder = folder
        self._files: list[IO[bytes]] = []
        self._held_bytes = 0
        self._start_file()

    def close(self) -> None:
        for file in self._files:
            file.close()

    def begin(self, key: bytes, lsn: int, image: bytes, compression: int) -> Page:
        """Replace a page with its image, or with an empty one."""
        page = self.pages[key] = Page(lsn, image, compression)
        self._hold(len(image))
        return page

    def get(self, page: Page, number: int) -> bytes | None:
        """Return a row, or None if the WAL has not shown it."""
        if page.spilled:
            self._load(page, page.spilled)
        if number in page.rows:
            return page.rows[number]
        if not page.image:
            return None
        image = page.image if isinstance(page.image, bytes) else _read(page.image)
        if page.compression:
            image = decompress_image(image, page.compression, PAGE_BYTES)
            page.image, page.compression = image, 0
            self._hold(len(image))
        return row_in_image(image, number)

    def put(self, page: Page, number: int, row: bytes | None) -> None:
        if page.spilled:
            self._load(page, page.spilled)
        page.rows[number] = row
        self._held_bytes += ROW_OVERHEAD + len(row or b"")
        if self._held_bytes > MAX_HELD_BYTES:  # This repeats `_hold`, because it runs for every row.
            self._spill()

    def checkpoint(self, redo: int) -> None:
        """Forget the pages whose next change will log an image."""
        self.pages = {key: page for key, page in self.pages.items() if page.lsn >= redo}
        self._start_file()

    def _start_file(self) -> None:
        """A redo point follows the previous checkpoint, so the file from before that is no longer used."""
        self._files.append(tempfile.TemporaryFile(dir=self._folder, buffering=2**20))  # noqa: SIM115
        self._size = 0
        if len(self._files) > 2:
            self._files.pop(0).close()

    def _write(self, content: bytes) -> Place:
        file = self._files[-1]
        file.write(content)
        self._size += len(content)
        return file, len(content), self._size - len(content)

    def _hold(self, size: int) -> None:
        self._held_bytes += size
        if self._held_bytes > MAX_HELD_BYTES:
            self._spill()

    def _spill(self) -> None:
        for page in self.pages.values():
            if page.image and isinstance(page.image, bytes):
                page.image = self._write(page.image)
            if page.rows:
                page.spilled = self._write(marshal.dumps(page.rows))
                page.rows = {}
        self._files[-1].flush()
        self._held_bytes = 0

    def _load(self, page: Page, place: Place) -> None:
        content = _read(place)
        rows = marshal.loads(content)  # noqa: S302  # nosec B302  # `_spill` wrote it.
        self._hold(len(content) + ROW_OVERHEAD * len(rows))
        page.rows, page.spilled = rows, None


def _read(place: Place) -> bytes:
    file, size, offset = place
    return os.pread(file.fileno(), size, offset)
