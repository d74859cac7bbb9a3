"""Read and check the SQL of a refresh, without a server."""

from __future__ import annotations

import re
from itertools import islice
from pathlib import Path

from pgbr.postgres.dumpfiles.script.errors import ScriptError
from pgbr.postgres.dumpfiles.script.items import Connect, Statement
from pgbr.postgres.dumpfiles.script.lexer import statement_words
from pgbr.postgres.dumpfiles.script.meta_commands import USE_PSQL
from pgbr.postgres.dumpfiles.script.scanner import Scanner
from pgbr.text_files import normalize_text, read_text

MAX_SQL_BYTES = 2**18
# Any other first word suggests a file name, a pasted prompt or an invisible character.
FIRST_WORDS = frozenset({
    "(", "ALTER", "ANALYSE", "ANALYZE", "BEGIN", "CALL", "CHECKPOINT", "CLOSE", "CLUSTER", "COMMENT",
    "COMMIT", "COPY", "CREATE", "DEALLOCATE", "DECLARE", "DELETE", "DISCARD", "DO", "DROP", "END", "EXECUTE",
    "EXPLAIN", "FETCH", "GRANT", "IMPORT", "INSERT", "LISTEN", "LOAD", "LOCK", "MERGE", "MOVE", "NOTIFY",
    "PREPARE", "REASSIGN", "REFRESH", "REINDEX", "RELEASE", "REPACK", "RESET", "REVOKE", "SAVEPOINT",
    "SECURITY", "SELECT", "SET", "SHOW", "START", "TABLE", "TRUNCATE", "UNLISTEN", "UPDATE", "VACUUM",
    "VALUES", "WAIT", "WITH",
})  # fmt: skip
UNCOMMITTED = "this transaction is never committed, so its changes would be lost. Add COMMIT."
USE_DO_BLOCK = (
    "A refresh does not use psql. For conditions and generated statements, use a block such as: "
    "DO $$ DECLARE command text; BEGIN FOR command IN SELECT … LOOP EXECUTE command; END LOOP; END $$;"
)
TARGET_SETTING = "pgbr.target"
OWN_DATABASE_NAME = re.compile(r"\bcurrent_(database|catalog)\b", re.IGNORECASE)
TEMPORARY_NAME_ADVICE = (
    "The refresh SQL runs in a temporary database, so current_database() is not the target's name. To "
    f"check that name, use current_setting('{TARGET_SETTING}')."
)


def read_script(path: Path | None) -> str:
    """Return the text of a file, or of stdin for None. Raises `ValueError`."""
    try:
        text = read_text(path, MAX_SQL_BYTES)
    except ValueError as error:
        raise ValueError(f"The SQL file {error}") from None
    if not text.strip():  # It would count as a refresh without SQL.
        raise ValueError("The SQL file is empty.")
    return text


def clean_script(text: str) -> str:
    """Return SQL in the form in which it is stored. Raises `ScriptError`."""
    if len(text.encode(errors="replace")) > MAX_SQL_BYTES:
        raise ScriptError(1, f"the SQL is larger than the limit of {MAX_SQL_BYTES // 1024} KiB.")
    text = normalize_text(text)
    try:
        parse_script(text)
    except ScriptError as error:
        error.args = (str(error).replace(USE_PSQL, USE_DO_BLOCK),)
        raise
    return text.rstrip()


def script_warnings(text: str) -> list[str]:
    """Return a warning if a condition on the database's name may make the SQL skip its work."""
    if OWN_DATABASE_NAME.search(text) and TARGET_SETTING not in text:
        return [TEMPORARY_NAME_ADVICE]
    return []


def expects_own_name(text: str, target: str) -> bool:
    """Return whether the SQL may compare its database's name with the target's, as a string or pattern."""
    name = rf"'[%^]?{re.escape(target)}[%$]?'"
    # A guard against another database, or a later argument of format(), expects nothing.
    guard = rf"current_database\(\)\s*(?:=|<>|!=)\s*(?!{name})'"
    argument = r"',\s*current_database\(\)\s*[,)]"
    rest = re.sub(f"{guard}|{argument}", "'", text, flags=re.IGNORECASE)
    return bool(script_warnings(rest) and re.search(name, text))


def parse_script(text: str) -> list[Statement]:
    """Return the statements, or none for "". Raises `ScriptError` if some could not take effect."""
    if "\0" in text:
        raise ScriptError(text.count("\n", 0, text.index("\0")) + 1, "there is a NUL byte. Save it as UTF-8.")
    statements, begun = [], 0
    for item in Scanner([text.encode() + b"\n;"]):  # As in psql, the last semicolon is optional.
        if isinstance(item, Connect):
            raise ScriptError(item.line, "the SQL runs only in the temporary database. Remove \\connect.")
        if not isinstance(item, Statement):
            continue
        match [word.key for word in islice(statement_words(item), 5)]:
            case ["ROLLBACK", "TO", *_] | ["ROLLBACK", "WORK" | "TRANSACTION", "TO", *_]:
                pass  # The transaction continues from a savepoint.
            case ["ROLLBACK" | "ABORT", *_] | ["PREPARE", "TRANSACTION", *_]:
                raise ScriptError(item.line, "this statement would discard the SQL's changes. Use COMMIT.")
            case ["BEGIN" | "START", *_] | ["COMMIT" | "END", *_, "AND", "CHAIN"]:
                begun = item.line
            case ["COMMIT" | "END", *_]:
                begun = 0
            case [first, *_] if first not in FIRST_WORDS:
                word = item.text.split()[0].decode()[:40]
                hint = "" if word.isprintable() else " Replace its non-breaking space or invisible character."
                raise ScriptError(item.line, f"{word!r} does not start an SQL statement.{hint}")
        if item.takes_data:
            raise ScriptError(item.line, "COPY FROM stdin is not supported. Use INSERT.")
        statements.append(item)
    if begun:
        raise ScriptError(begun, UNCOMMITTED)
    if text and not statements:
        raise ScriptError(1, "the SQL has no statements.")
    return statements
