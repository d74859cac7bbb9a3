"""Choose the encoding and locale of a database that an uploaded script replaces.

Without --create, pg_dump's script names only the encoding of its own text.
"""

from __future__ import annotations

import codecs
from collections.abc import Callable
from contextlib import closing
from dataclasses import asdict, replace

from jobs.restore.role_sources import ScriptReader
from jobs.target.create import DatabaseProperties
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.dumpfiles.normalize.encodings import DECLARATION
from pgbr.postgres.dumpfiles.script.create_database import script_properties


def replacement_properties(
    head: bytes, own: DatabaseProperties, fits: Callable[[str, str], bool]
) -> DatabaseProperties:
    """Return the target's `own` properties, except for what the script that starts with `head` rules out.

    `fits` is given the script's encoding and the target's, and only if the text itself has to decide.
    """
    kept = replace(own, required=False)
    if stated := script_properties(head, only_stated=True):
        if stated.collate or stated.ctype or stated.locale or stated.locale_provider:
            return DatabaseProperties(**asdict(stated), required=False)
        return replace(kept, encoding=stated.encoding)
    written = _declared_encoding(head)
    always_fits = written == own.encoding or (own.encoding == "UTF8" and written != "SQL_ASCII")
    if always_fits or fits(written, own.encoding):
        return kept
    if written == "SQL_ASCII":
        return DatabaseProperties("SQL_ASCII", "libc", "C", "C", required=False)
    return replace(kept, encoding="UTF8")


def text_fits(script: ScriptReader, check: Callable[[], None], written: str, stored: str) -> bool:
    """Read a script in the encoding `written`, and return whether `stored` has all of its characters.

    `check` raises if the job was stopped.
    """
    if (written, stored) == ("SQL_ASCII", "UTF8"):  # Other text is hardly ever valid UTF-8.
        written = "UTF8"
    decoder = codecs.getincrementaldecoder(PYTHON_CODECS.get(written, "ascii"))()
    with closing(script()) as chunks:
        for chunk in chunks:
            check()
            try:
                decoder.decode(chunk).encode(PYTHON_CODECS.get(stored, "ascii"))
            except UnicodeError:
                return False
    return True


def _declared_encoding(head: bytes) -> str:
    found = DECLARATION.search(head)
    name = found[1].decode().upper() if found else "UTF8"
    return "UTF8" if name == "UTF-8" else name
