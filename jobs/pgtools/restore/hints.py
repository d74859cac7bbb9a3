"""Advice for the errors that a server or pg_restore reports during a restore."""

from __future__ import annotations

import re

from jobs.pgtools.error_messages import MAX_SEARCHED_CHARS, find_hint

# An error does not show whether the source is partial, so no hint recommends the mode "replace".
WITHOUT_OWNERS = (
    "Restore without owners and privileges (`--no-owner --no-privileges`), or connect as a superuser or a "
    "member of the roles."
)
NEW_DATABASE = "restore into a new database (`--mode new --as NAME`)"
IN_PLACE = (
    "To restore tables in place from an archive with definitions and rows, select them with `--table` and "
    f"omit `--schema-only`, `--data-only` and `--section`. Otherwise, {NEW_DATABASE}."
)
# The errors of pgbr's archive readers end with their own advice.
OWN_ADVICE = re.compile(r"(?:upload (?:it|the file)|create the dump) again|rows are never skipped")
HINTS = (
    (
        r"could not read from input file|could not (?:un|de)compress|input file is too short"
        r"|input file does not appear|found unexpected|corrupt",
        "The dump is corrupt or truncated. Restore another copy or backup, or upload a new dump.",
    ),
    (r"is truncated", "Restore another copy or backup, or upload a new dump."),
    (
        r'(?<!database) "[^"]*"[^"]* already exists|multiple primary keys',
        f"The target already has this object. {IN_PLACE}",
    ),
    (r"other objects depend on it", f"pgbr does not drop dependent objects. {IN_PLACE}"),
    (
        r"duplicate key value|violates unique constraint",
        f"The target already has rows with these keys. {IN_PLACE} A data-only source needs the table "
        "definitions restored there first.",
    ),
    (
        r"violates foreign key constraint",
        "These rows reference rows that the target does not have yet. Restore the referenced tables first "
        "(`--table`), or connect as a superuser and load all tables with `--data-only --disable-triggers`.",
    ),
    (
        r"violates check constraint",
        f"The target has a constraint that these rows do not meet. Correct the constraint, or {NEW_DATABASE} "
        "with the source's definitions.",
    ),
    (
        r"must be owner of extension",
        "Only the owner of an extension may comment on it. Add `--no-extension-comments`.",
    ),
    (
        r"must be owner of|permission denied for (?:table|sequence)",
        f"The object belongs to another role. Connect as its owner or as a superuser, or {NEW_DATABASE} with "
        "`--no-owner --no-privileges`.",
    ),
    (r"must be member of role|must be able to SET ROLE|permission denied to set role", WITHOUT_OWNERS),
    (
        r'role "[^"]*" does not exist',
        "Create the role first, or restore without owners and privileges (`--no-owner --no-privileges`).",
    ),
    (
        r"permission denied to create extension|could not open extension control"
        r"|extension .* is not available",
        "Install the extension as a superuser first, in an empty database, and restore into that database "
        "with `--mode empty --no-extension-comments`.",
    ),
    (
        r"permission denied for (?:schema|database)",
        "The connecting role and the owners of the objects need the CREATE privilege there. Have the "
        "database's owner GRANT CREATE, or restore into a database of your own with `--no-owner`.",
    ),
    (
        r"permission denied to (?:create|alter|grant) role",
        "The file creates or changes roles. Connect as a superuser or a role with CREATEROLE, or remove "
        "those statements from the file.",
    ),
    (r"permission denied", WITHOUT_OWNERS),
    (
        r"out of shared memory",
        "The single transaction ran out of locks. Use `--no-single-transaction`, or raise "
        "max_locks_per_transaction on the server.",
    ),
    (
        r"No space left on device|could not extend file|disk full|DiskFull",
        "The database server's disk is full. Free up space there, then re-run the job.",
    ),
    (
        r"has no equivalent in encoding|invalid byte sequence for encoding",
        f"To keep the encoding of the source, {NEW_DATABASE}.",
    ),
    (
        r"terminating connection|server closed the connection|connection to server was lost",
        "The server or an administrator terminated the connection. Check the server log.",
    ),
    (
        r"(?:relation|schema|type|function|operator|column) .*does not exist",
        "The dump needs an object that the target does not have. Select that object, or restore the "
        "definitions too.",
    ),
)


def with_restore_hint(text: str) -> str:
    """Append advice to a restore's error message, unless none is known or it already has some."""
    if (known_hint := find_hint(text)) and known_hint in text:
        return text
    searched = text[:MAX_SEARCHED_CHARS]
    if OWN_ADVICE.search(searched):
        return text
    advice = next((advice for pattern, advice in HINTS if re.search(pattern, searched)), "")
    return f"{text.rstrip('.')}. {advice}" if advice and advice not in text else text
