"""Reading of small text files as editors and shells save them."""

from __future__ import annotations

import io
import re
import sys
from contextlib import suppress
from json import detect_encoding
from pathlib import Path
from typing import TextIO


def read_text(path: Path | None, limit: int) -> str:
    """Return the normalized text of a file or of stdin. Raise `ValueError`, which completes "The file …"."""
    try:
        if path is None:
            # A caller of `call_command` may have replaced stdin with a stream that has only text.
            read: bytes | str = getattr(sys.stdin, "buffer", sys.stdin).read(limit + 1)
            content = read.encode() if isinstance(read, str) else read
        else:
            with path.open("rb") as file:
                content = file.read(limit + 1)
    except (OSError, ValueError) as error:
        raise ValueError(f"cannot be read: {getattr(error, 'strerror', None) or error}.") from None
    if len(content) > limit:
        raise ValueError(
            f"is larger than the limit of {limit // 1024:,} KiB. Check that it is the right one."
        )
    return decode_text(content)


def decode_text(content: bytes, errors: str = "strict") -> str:
    """Return the normalized text of UTF-8, UTF-16 or UTF-32. Raise `ValueError`, as `read_text` does."""
    encoding = detect_encoding(content).removesuffix("-sig")
    try:
        text = content.decode(encoding, errors)
    except UnicodeDecodeError as error:
        line = content[: error.start].decode(encoding, "replace").count("\n") + 1
        raise ValueError(f"is not valid {encoding.upper()} in line {line}. Save it as UTF-8.") from None
    return normalize_text(text)


def decoded_stdin() -> TextIO:
    """Return stdin, set to the encoding that its first bytes show. Options can read from it in turn."""
    stream = sys.stdin
    if (
        isinstance(stream, io.TextIOWrapper)
        and isinstance(stream.buffer, io.BufferedReader)
        and not stream.isatty()
    ):
        with suppress(io.UnsupportedOperation):
            # This raises after the first read, when the encoding is settled and peeking could block.
            stream.reconfigure(encoding=stream.encoding, errors=stream.errors)
            encoding = detect_encoding(stream.buffer.peek(4)[:4])
            if not encoding.startswith("utf-8"):
                stream.reconfigure(encoding=encoding)
    return stream


def normalize_text(text: str) -> str:
    """Return text with LF line endings and no byte order mark."""
    # Concatenated files have a byte order mark at the start of each part, and DOS tools append Ctrl-Z.
    return re.sub(r"(?m)^\ufeff+", "", re.sub(r"\r{1,2}\n|\r", "\n", text)).removesuffix("\x1a")
