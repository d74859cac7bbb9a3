"""Stream bytes to a tool's stdin, with a final check before the last chunk."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from jobs.pgtools.process import Child


def feed(child: Child, chunks: Iterable[bytes]) -> None:
    """Write all chunks to the tool's stdin, stopping early if the tool fails.

    If the tool exits successfully before the end, the remaining chunks are still consumed so that they are
    counted and checksummed.
    """
    reads = True
    for chunk in chunks:
        reads = reads and _write(child, chunk)
        if not reads and child.wait() != 0:
            return
    child.stdin.close()


def _write(child: Child, chunk: bytes) -> bool:
    rest = memoryview(chunk)
    try:
        while rest:
            rest = rest[child.stdin.write(rest) :]
    except BrokenPipeError:
        return False
    return True


def gated(chunks: Iterable[bytes], gate: Callable[[], None]) -> Iterator[bytes]:
    """Yield the chunks, calling `gate` before the last one. `gate` can raise to withhold it."""
    held = b""
    for chunk in chunks:
        if held:
            yield held
        held = chunk
    gate()
    if held:
        yield held
