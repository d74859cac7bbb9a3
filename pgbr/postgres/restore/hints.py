"""Advice for a failed restore. It never recommends an option that is already set or that cannot be set."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field

from pgbr.postgres.client.error_messages import MAX_SEARCHED_CHARS, find_hint
from pgbr.postgres.client.server_errors import ErrorFacts, quoted_names
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.causes import Cause, find_cause
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.newer_versions import MAKE_LOGGED, name_conflict_advice
from pgbr.util.text import quote_identifier

# The errors of pgbr's archive readers end with their own advice.
OWN_ADVICE = re.compile(r"(?:upload (?:it|the file)|create the dump) again|rows are never skipped")
# Other characters would need quoting in a shell, or end the option's markup.
PLAIN_NAME = re.compile(r"\w[\w-]*")
WRITES_ROWS = re.compile(r"COPY\b|INSERT |SELECT pg_catalog\.setval\(", re.IGNORECASE)
ASSIGNS_SUPERUSER_OBJECT = re.compile(r"ALTER (?:EVENT TRIGGER|FOREIGN DATA WRAPPER) .* OWNER TO ")


@dataclass(frozen=True)
class Attempt:
    """How a restore was run. `plain` is true for an SQL script, and `fixed_options` for a drill.

    `rows_only` is true for an archive without definitions. Without a `target`, the role is assumed to have
    CREATEDB and to be no superuser. `grant_for_view` returns the GRANT that a denied REFRESH needs, or "".
    """

    flags: RestoreFlags = field(default_factory=RestoreFlags)
    mode: str = "existing"
    plain: bool = False
    fixed_options: bool = False
    single_transaction: bool = True
    rows_only: bool = False
    target: TargetFacts | None = None
    grant_for_view: Callable[[ErrorFacts], str] = lambda _facts: ""

    @property
    def is_superuser(self) -> bool:
        return self.target is not None and self.target.superuser

    @property
    def may_create_database(self) -> bool:
        return self.target is None or (self.target.may_create_database and not self.target.confined)

    @property
    def other_database(self) -> str:
        """Return the words for a database that is not the target, and that this role can restore into."""
        if self.may_create_database:
            return "a new database (`--mode new --as NAME`)"
        return "another, empty database that an administrator creates (`--mode empty`)"

    @property
    def role_advice(self) -> str:
        """Return the clause that gives a restore without owners to the application, or ""."""
        target = self.target
        if target is None or self.flags.role or not self.flags.wants_owners:
            return ""
        others = target.assumable - {target.user, "pg_database_owner"}
        if not others or (target.owner == target.user and not target.superuser):
            return ""
        role = target.owner if target.owner in others and PLAIN_NAME.fullmatch(target.owner) else "NAME"
        return f', and add `--role {role}` so that the application owns the objects, not "{target.user}"'

    @property
    def creates_database(self) -> bool:
        return self.mode in ("new", "replace")

    @property
    def continue_flags(self) -> str:
        """Return the options that skip failed statements. An incomplete result must not replace any data."""
        if not self.may_create_database:  # With this option, the mode "empty" needs a temporary database.
            return "`--mode existing --continue-on-error` in an empty database"
        if self.mode in ("new", "empty"):
            return "`--continue-on-error`"
        return "`--mode new --as NAME --continue-on-error`"

    @property
    def owner_flags(self) -> str:
        """Return those of --no-owner and --no-privileges that are not in effect yet."""
        kept = {"--no-owner": self.flags.restores_owners, "--no-privileges": self.flags.restores_privileges}
        return " ".join(flag for flag, is_kept in kept.items() if is_kept)


@dataclass(frozen=True)
class Fix:
    """A sentence of advice and the condition under which it helps.

    The text may contain the placeholders that `format_advice` fills. {set_role} is the SQL name of the option
    "role", and {role} that of the role in the server's message.
    """

    text: str
    helps: Callable[[Attempt, ErrorFacts], object] = lambda _attempt, _facts: True


def _is_about(facts: ErrorFacts, kind: str) -> bool:
    return facts.statement.upper().startswith((f"CREATE {kind} ", f"ALTER {kind} "))


def _assigns_superuser_object(facts: ErrorFacts) -> bool:
    return bool(ASSIGNS_SUPERUSER_OBJECT.match(facts.statement))


def _fits_other_database(run: Attempt, facts: ErrorFacts) -> bool:
    """Return whether another database avoids a denial. A script may write to the tables that it creates."""
    lacks_table = run.rows_only or (run.plain and WRITES_ROWS.match(facts.statement))
    return not (run.creates_database or lacks_table)


# An error does not show whether the source is partial, so no fix recommends the mode "replace".
NEW_DATABASE = Fix("restore into {other_database}", lambda run, _: not run.creates_database)
OWN_ROLE = Fix("omit `--role`", lambda run, _: run.is_superuser and run.flags.role)
IN_PLACE = Fix(
    "restore tables in place: use an archive with definitions and rows, select them with `--table`, and omit "
    "`--schema-only`, `--data-only` and `--section`",
    lambda run, _: run.mode == "existing" and not run.flags.tables,
)
WHOLE_TABLES = Fix(
    "restore the selected tables in place: use an archive with definitions and rows, and omit "
    "`--schema-only`, `--data-only`, `--section`, `--continue-on-error` and `--no-single-transaction`",
    lambda run, _: run.mode == "existing" and run.flags.tables and not run.flags.restores_tables_in_place,
)
CORRECT_FILE = Fix("correct the statement in the file", lambda run, _: run.plain and run.creates_database)
WITHOUT_OWNERS = Fix(
    "restore without owners and privileges (`{owner_flags}`){role_advice}",
    lambda run, facts: run.owner_flags and not _is_about(facts, "POLICY"),
)
SKIP_OBJECTS = Fix(
    "skip such objects with `--skip-superuser-objects`", lambda run, _: not run.flags.skip_superuser_objects
)
WITHOUT_INDEX = Fix(
    "use {continue_flags}. The result then lacks this index and any constraint that needs it, until you "
    "fix the cause there and create them",
    lambda run, _: not run.flags.accept_errors,
)
WITHOUT_ROLE = Fix(
    "to run this statement as the connecting role, put it between RESET ROLE; and SET ROLE {set_role}; in "
    "the file. If it creates a table, follow it with ALTER TABLE … OWNER TO {set_role}",
    lambda run, _: run.plain and run.flags.role,
)
ANOTHER_COPY = Fix("restore another copy or backup, or upload a new dump")

# An explanation, followed by alternative fixes.
ADVICE: dict[Cause, tuple[str, *tuple[Fix, ...]]] = {
    Cause.CORRUPT: ("The dump is corrupt or truncated.", ANOTHER_COPY),
    Cause.TRUNCATED: ("", ANOTHER_COPY),
    Cause.OBJECT_EXISTS: (
        "The target already has this object.",
        IN_PLACE,
        WHOLE_TABLES,
        NEW_DATABASE,
        CORRECT_FILE,
    ),
    Cause.DEPENDENTS: (
        "pgbr does not drop dependent objects.",
        Fix(
            "back up the target, drop the objects that the error names as dependent, and restore again",
            lambda run, _: run.mode == "existing",
        ),
        IN_PLACE,
        WHOLE_TABLES,
        NEW_DATABASE,
        CORRECT_FILE,
    ),
    Cause.DUPLICATE_KEY: (
        "The target already has rows with these keys.",
        IN_PLACE,
        WHOLE_TABLES,
        Fix(
            f"{NEW_DATABASE.text}, where a data-only source needs the table definitions restored first",
            NEW_DATABASE.helps,
        ),
        CORRECT_FILE,
    ),
    Cause.DUPLICATE_ROWS: (
        "The restored rows have a duplicate key, so the source's index may be broken.",
        Fix("remove the duplicates in the source, run REINDEX there, and use a new dump"),
        WITHOUT_INDEX,
    ),
    Cause.NOT_IMMUTABLE: (
        "pg_dump does not save that an extension's function was marked IMMUTABLE.",
        Fix(
            "add a line such as ALTER FUNCTION public.unaccent(text) IMMUTABLE; to the file, before this "
            "statement. Only a PostgreSQL superuser can run that line",
            lambda run, _: run.plain,
        ),
        WITHOUT_INDEX,
    ),
    Cause.FOREIGN_KEY: (
        "These rows reference rows that the target does not have yet.",
        Fix(
            "restore the referenced tables first (`--table`)",
            lambda run, _: not (run.plain or run.flags.tables or run.creates_database),
        ),
        Fix("select the referenced tables too", lambda run, _: run.flags.selects),
        Fix("load the referenced rows first", lambda run, _: run.plain),
        Fix(
            "{as_superuser}load all tables with `--disable-triggers`",
            lambda run, _: run.flags.data_only and not run.flags.disable_triggers,
        ),
        Fix(
            "{as_superuser}load all tables with `--data-only --disable-triggers`",
            lambda run, _: not (run.plain or run.flags.data_only or run.creates_database),
        ),
    ),
    Cause.ORPHANED_ROWS: (
        "The foreign key cannot be created, because some rows reference rows that are missing.",
        Fix("select the referenced tables too", lambda run, _: run.flags.selects),
        Fix("use a dump that has the missing rows, or correct the source and dump it again"),
        Fix(
            "use {continue_flags}. The result then lacks this foreign key, until you correct the rows there "
            "and create it",
            lambda run, _: not run.flags.accept_errors,
        ),
    ),
    Cause.CHECK: (
        "The target has a constraint that these rows do not meet.",
        Fix("correct the constraint"),
        Fix(
            "if it reads another table, remove it from the file and add it after the restore",
            lambda run, _: run.plain,
        ),
        Fix(f"{NEW_DATABASE.text} with the source's definitions", NEW_DATABASE.helps),
    ),
    Cause.EXTENSION: (
        "The extension's package must be on the database server.",
        WITHOUT_ROLE,
        Fix(
            "install the extension as a PostgreSQL superuser first, in an empty database, and restore into "
            "that database with `--mode empty --no-extension-comments`",
            lambda run, _: run.creates_database and not run.flags.no_extension_comments,
        ),
        Fix(
            "install the extension as a PostgreSQL superuser first, in an empty database, and restore into "
            "that database with `--mode empty`",
            lambda run, _: run.creates_database and run.flags.no_extension_comments,
        ),
        Fix(
            "install the extension in the target as a PostgreSQL superuser first, and add "
            "`--no-extension-comments`",
            lambda run, _: not (run.creates_database or run.flags.no_extension_comments),
        ),
        Fix(
            "install the extension in the target as a PostgreSQL superuser first",
            lambda run, _: not run.creates_database and run.flags.no_extension_comments,
        ),
        SKIP_OBJECTS,
    ),
    Cause.EXTENSION_COMMENT: (
        "Only the owner of an extension may comment on it.",
        WITHOUT_ROLE,
        Fix("add `--no-extension-comments`", lambda run, _: not run.flags.no_extension_comments),
    ),
    Cause.NOT_OWNER: (
        "The object belongs to another role.",
        WITHOUT_ROLE,
        OWN_ROLE,
        Fix("connect as its owner or as a superuser", lambda run, _: not run.is_superuser),
        Fix(
            "to leave it as it is, remove this statement and any rows of it from the file",
            lambda run, facts: run.plain and WRITES_ROWS.match(facts.statement),
        ),
        Fix(
            "to leave it as it is, use `--exclude-table PATTERN` or `--exclude-schema PATTERN`",
            lambda run, facts: not run.plain and WRITES_ROWS.match(facts.statement),
        ),
        Fix(
            f"{NEW_DATABASE.text} with `{{owner_flags}}`",
            lambda run, facts: _fits_other_database(run, facts) and run.owner_flags,
        ),
        Fix(NEW_DATABASE.text, lambda run, facts: _fits_other_database(run, facts) and not run.owner_flags),
        Fix(WITHOUT_OWNERS.text, lambda run, _: run.creates_database and run.owner_flags),
    ),
    Cause.VIEW_OWNER_DENIED: (
        "A materialized view is filled with its owner's privileges, and that role lacks one.",
        Fix("grant it in the source, and use a new dump"),
        Fix("add the GRANT to the file, before this statement", lambda run, _: run.plain),
        Fix(
            "use {continue_flags}, then grant it there and run REFRESH MATERIALIZED VIEW",
            lambda run, _: not run.flags.accept_errors,
        ),
    ),
    Cause.CANNOT_ASSIGN: (
        "",
        WITHOUT_ROLE,
        OWN_ROLE,
        WITHOUT_OWNERS,
        Fix("make the new owner a PostgreSQL superuser", lambda _, facts: _assigns_superuser_object(facts)),
        Fix(
            "connect as a superuser or a member of the roles",
            lambda run, facts: not (run.is_superuser or _assigns_superuser_object(facts)),
        ),
    ),
    Cause.MISSING_ROLE: (
        "",
        Fix("create the role first: CREATE ROLE {role} NOLOGIN"),
        WITHOUT_OWNERS,
        Fix(
            "use {continue_flags} to restore without the policies that name this role",
            lambda run, facts: _is_about(facts, "POLICY") and not run.flags.accept_errors,
        ),
    ),
    Cause.CANNOT_CREATE: (
        "The connecting role and the owners of the objects need the CREATE privilege there.",
        WITHOUT_ROLE,
        Fix("have the database's owner GRANT CREATE"),
        Fix(
            "restore into a database of your own with `--no-owner`", lambda run, _: run.flags.restores_owners
        ),
    ),
    Cause.CHANGES_ROLES: (
        "The file creates or changes roles.",
        OWN_ROLE,
        Fix("connect as a superuser or a role with CREATEROLE", lambda run, _: not run.is_superuser),
        Fix("remove those statements from the file"),
    ),
    Cause.NEEDS_SUPERUSER: (
        "",
        WITHOUT_ROLE,
        OWN_ROLE,
        Fix("connect as a superuser", lambda run, _: not run.is_superuser),
        SKIP_OBJECTS,
        Fix(
            "add `--no-publications`",
            lambda run, facts: _is_about(facts, "PUBLICATION") and not run.flags.no_publications,
        ),
        Fix(
            "add `--no-subscriptions`",
            lambda run, facts: _is_about(facts, "SUBSCRIPTION") and not run.flags.no_subscriptions,
        ),
        Fix(
            "use {continue_flags} to skip the statements that fail",
            lambda run, _: not run.flags.accept_errors,
        ),
    ),
    Cause.OUT_OF_LOCKS: (
        "The transaction ran out of locks.",
        Fix("use `--no-single-transaction`", lambda run, _: run.single_transaction),
        Fix("raise max_locks_per_transaction on the server"),
    ),
    Cause.SHARED_MEMORY: (
        "The database server has too little shared memory for parallel workers.",
        Fix("enlarge its /dev/shm (shm_size in Docker)"),
        Fix("run as the connecting role: ALTER ROLE CURRENT_USER SET max_parallel_maintenance_workers = 0"),
    ),
    Cause.DISK_FULL: (
        "The database server's disk is full.",
        Fix("free up space there, then re-run the job"),
    ),
    Cause.ENCODING: (
        "",
        Fix(f"to keep the encoding of the source, {NEW_DATABASE.text}", NEW_DATABASE.helps),
        Fix(
            "check that the file is saved in the encoding that its client_encoding names, or else as UTF-8",
            lambda run, _: run.plain,
        ),
    ),
    Cause.DISCONNECTED: (
        "The server or an administrator terminated the connection.",
        Fix("check the server log"),
    ),
    Cause.SEARCH_PATH: (
        "A function names an object without its schema, and a restore runs with an empty search_path.",
        Fix(
            "run ALTER FUNCTION … SET search_path = public (or the object's schema) in the database that "
            "defines it, and use a new dump if that is the source"
        ),
        Fix("add that line to the file, before this statement", lambda run, _: run.plain),
        Fix(
            "use {continue_flags}, then alter the restored function and run REFRESH MATERIALIZED VIEW",
            lambda run, facts: facts.statement.upper().startswith("REFRESH") and not run.flags.accept_errors,
        ),
    ),
    Cause.UNLOGGED_PARTITIONED: (
        MAKE_LOGGED,
        Fix("in an SQL file, you can remove the word UNLOGGED instead"),
    ),
    Cause.MISSING_OBJECT: (
        "The dump needs an object that the target does not have.",
        Fix("select that object too", lambda run, _: run.flags.selects and run.flags.restores_definitions),
        Fix("to create it, restore the definitions too", lambda run, _: not run.flags.restores_definitions),
        Fix(
            "create that object in the target first, or restore the definitions too",
            lambda run, _: run.flags.restores_definitions and not run.creates_database,
        ),
        Fix(
            "use a dump that includes it, or restore into a database that has it (`--mode existing`)",
            lambda run, _: run.creates_database,
        ),
    ),
}


def with_restore_hint(
    text: str, attempt: Attempt | None = None, facts: ErrorFacts | None = None, cause: Cause | None = None
) -> str:
    """Append advice to a restore's error message, unless none is known or it already has some.

    Without a `cause`, it is derived from the facts or the text.
    """
    if (known_hint := find_hint(text)) and known_hint in text:
        return text
    searched = text[:MAX_SEARCHED_CHARS]
    if OWN_ADVICE.search(searched):
        return text
    facts = facts or ErrorFacts(message=searched)
    cause = cause or find_cause(text, facts)
    advice = format_advice(cause, attempt or Attempt(), facts) if cause else ""
    return f"{text.rstrip('.')}. {advice}" if advice and advice not in text else text


def format_advice(cause: Cause, attempt: Attempt, facts: ErrorFacts) -> str:
    """Return the explanation of a cause, followed by the fixes that can help this attempt."""
    if cause is Cause.OBJECT_EXISTS and (advice := name_conflict_advice(facts)):
        return advice
    explanation, *fixes = ADVICE[cause]
    if cause is Cause.VIEW_OWNER_DENIED and (grant := attempt.grant_for_view(facts)):
        explanation += f" It needs: {grant}"
    names = quoted_names(facts.message)
    role = quote_identifier(names[0]) if names else "…"
    sentences: list[str] = []
    for fix in fixes:
        if not fix.helps(attempt, facts):
            continue
        text = fix.text.format(
            owner_flags=attempt.owner_flags,
            continue_flags=attempt.continue_flags,
            other_database=attempt.other_database,
            role_advice=attempt.role_advice,
            as_superuser="" if attempt.is_superuser else "connect as a superuser and ",
            role=role,
            set_role=quote_identifier(attempt.flags.role),
        )
        if attempt.fixed_options and "`" in text:
            continue
        if sentences:
            sentences.append(f"Or {text}.")
        else:
            sentences.append(f"{text[0].upper()}{text[1:]}.")
    if explanation:
        sentences.insert(0, explanation)
    return " ".join(sentences)
