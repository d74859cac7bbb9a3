"""Feed a dump to a tool's standard input."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from pgbr.postgres.client.programs.process import ToolProcess


def feed_stdin(child: ToolProcess, chunks: Iterable[bytes]) -> None:
    """Write all chunks to the tool's stdin, stopping early if the tool fails.

    If the tool exits successfully before the end, the remaining chunks are still consumed so that they are
    counted and checksummed.
    """
    reading = True
    for chunk in chunks:
        reading = reading and _write_chunk(child, chunk)
        if not reading and child.wait() != 0:
            return
    child.stdin.close()


def _write_chunk(child: ToolProcess, chunk: bytes) -> bool:
    rest = memoryview(chunk)
    try:
        while rest:
            rest = rest[child.stdin.write(rest) :]
    except BrokenPipeError:
        return False
    return True


def gate_last_chunk(chunks: Iterable[bytes], gate: Callable[[], None]) -> Iterator[bytes]:
    """Yield the chunks, calling `gate` before the last one. `gate` can raise to withhold it."""
    held = b""
    for chunk in chunks:
        if held:
            yield held
        held = chunk
    gate()
    if held:
        yield held
