"""Pre-flight checks of a dump's needs: client, version, roles, extensions, tablespaces and locks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.archive.toc import Toc
from jobs.pgtools.errors import InvalidFlags, NoClientTools
from jobs.pgtools.introspect.target import TargetFacts
from jobs.pgtools.programs.toolset import Toolset
from jobs.pgtools.restore.client import choose_client, needs_sql_script
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.restore.scope import (
    estimate_locks,
    required_roles,
    restore_scope,
    unassignable_public_schema,
)
from jobs.restore.preflight.finding import Finding, Level
from jobs.util.text import format_names, pluralize, quote_identifier

# Measured on PostgreSQL 14 to 18 with default settings: the lock table holds 1.6 times its nominal capacity
# before it is full.
LOCK_CAPACITY_FACTOR = 1.5


def check_version(
    source_major: int | None, contents: Contents, facts: TargetFacts, flags: RestoreFlags
) -> Iterator[Finding]:
    """Check that the target's PostgreSQL major version is not older than that of the dumped server.

    The version recorded in the dump takes precedence over `source_major`.
    """
    major = contents.server_major or source_major
    if major is None:
        return
    if major <= facts.major:
        yield Finding("ok", f"From PostgreSQL {major} into PostgreSQL {facts.major}")
        return
    yield Finding(
        failure_level(flags),
        f"The dump is from PostgreSQL {major}, the server runs PostgreSQL {facts.major}, which is older",
        "It may hold what the older server does not know; a restore then lacks that, or fails.",
        f"Restore into a server of PostgreSQL {major} or newer, or tick “accept errors” to get what works.",
    )


def check_client(
    contents: Contents, facts: TargetFacts, flags: RestoreFlags, toolsets: Sequence[Toolset]
) -> Iterator[Finding]:
    """Check that an installed pg_restore can read the dump and supports the options."""
    words = contents.in_words()
    description = f"{words[0].upper()}{words[1:]}"
    toc = contents.toc
    if toc is None:
        needs = "Which roles, extensions and rights it needs shows when it runs."
        yield Finding("ok", f"{description}: pgbr sends its statements itself", needs)
        return
    try:
        client = choose_client(toc.reader_major, facts.major, toolsets, toc.compression)
    except NoClientTools as error:
        title, _, remedy = str(error).partition(". ")
        yield Finding("stop", title, description, remedy)
        return
    via_sql = "As SQL, without its setting transaction_timeout, which the server does not know; in one job."
    yield Finding(
        "ok",
        f"{description}: pg_restore {client.label} reads it",
        via_sql if needs_sql_script(client, facts.major) else "",
    )
    for problem in flags.unsupported_options(client):
        yield Finding("stop", problem.rstrip("."), remedy="Leave the option out.")


def single_job_finding(tables: Sequence[str]) -> Finding:
    """Return the finding that explains why these tables rule out a parallel restore."""
    return Finding(
        "ok",
        f"The restore uses one job because of triggers or NOT VALID constraints on {format_names(tables)}",
        "A parallel pg_restore can create them before the rows of partitions or child tables are loaded, "
        "which would change or reject those rows.",
    )


def check_contents(
    toc: Toc, facts: TargetFacts, flags: RestoreFlags, mode: str, *, has_globals: bool
) -> Iterator[Finding]:
    """Check the selected objects against the target's roles, extensions, tablespaces and limits."""
    try:
        selection = restore_scope(toc, flags, mode, facts.assumable)
    except InvalidFlags as error:
        yield Finding("stop", str(error).rstrip("."))
        return
    if selection.unmatched:
        yield Finding(
            "stop",
            f"Nothing in the dump matches {format_names(selection.unmatched)}",
            remedy="Correct the pattern; names with upper-case letters need double quotes in it. If the "
            "table was dropped before this backup was taken, choose an older backup.",
        )
    yield from _check_dependencies(selection.missing, facts, mode)
    yield from _check_public_owner(toc, facts, flags)
    owners, named = required_roles(selection.toc, flags)
    yield from _check_roles(owners | named, facts, flags, has_globals=has_globals)
    yield from _check_role_membership(owners, facts, flags)
    yield from _check_extensions(selection.toc, facts, flags, mode)
    yield from _check_tablespaces(selection.toc, facts, flags)
    yield from _check_encoding(toc, facts, mode)
    if flags.in_one_transaction(mode):
        yield from _check_locks(estimate_locks(selection.toc, flags, facts.major), facts)


def _check_dependencies(missing: Sequence[str], facts: TargetFacts, mode: str) -> Iterator[Finding]:
    """Warn about objects that the selection needs but does not include.

    An existing database probably has most of them already, so it gets one combined warning.
    """
    if missing and mode == "existing":
        yield Finding(
            "warn",
            "What is chosen needs more than is chosen",
            " ".join(missing),
            f'Make sure that the database "{facts.name}" has it.',
        )
    elif missing:
        yield from (Finding("warn", sentence.rstrip(".")) for sentence in missing)


def _check_public_owner(toc: Toc, facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    for owner in unassignable_public_schema(toc, flags, facts.assumable).values():
        yield Finding(
            "ok",
            "The schema public keeps the owner that it has in the target",
            f'In the source it belonged to "{owner}", to whom the login "{facts.user}" may not give it.',
        )


def failure_level(flags: RestoreFlags) -> Level:
    """Return the severity of a finding about a statement that is certain to fail.

    It is "warn" if the restore continues on errors, and otherwise "stop".
    """
    return "warn" if flags.accept_errors else "stop"


def _check_roles(
    needed: set[str], facts: TargetFacts, flags: RestoreFlags, *, has_globals: bool
) -> Iterator[Finding]:
    missing = needed - facts.roles
    if not missing:
        return
    title = f"The server lacks {pluralize(len(missing), 'role')}: {format_names(missing)}"
    if flags.missing_roles == "create" and has_globals and facts.may_create_roles:
        yield Finding("ok", f"{title}; created from the saved globals")
        return
    if flags.missing_roles == "create":
        reason, remedy = "No globals were saved with this dump to create them from.", ""
        if has_globals:
            reason = f'The login "{facts.user}" may not create roles.'
            remedy = f"Let a superuser run: ALTER ROLE {quote_identifier(facts.user)} CREATEROLE; or "
        yield Finding("stop", title, reason, f"{remedy}create the roles by hand, or restore without owners.")
        return
    create = "create them from the saved globals (missing_roles: create), or to " if has_globals else ""
    yield Finding(
        failure_level(flags),
        title,
        "Objects of the dump belong to them, or privileges and policies name them.",
        f"Under “Roles the server lacks” choose to {create}skip ownership (missing_roles: skip); or map all "
        "to one role (no_owner and no_privileges, with “role”)."
        + (" Policies name some; they need the roles all the same." if not flags.restores_privileges else ""),
    )


def _check_role_membership(owners: set[str], facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    # pg_database_owner stands for the owner of the database, which is the connecting role.
    others = (owners & facts.roles) - facts.assumable - {"pg_database_owner"}
    if others:
        yield Finding(
            failure_level(flags),
            f'The login "{facts.user}" may not give objects to {pluralize(len(others), "role")}: '
            f"{format_names(others)}",
            "Objects of the dump belong to them, and only a member may hand them over.",
            "Restore without owners (no_owner), or connect as a superuser or as a member of these roles.",
        )


def _check_extensions(toc: Toc, facts: TargetFacts, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    needed = set(toc.extensions())
    installed = facts.installed if mode in ("empty", "existing") else frozenset()
    if missing := needed - facts.extensions - installed:
        yield Finding(
            failure_level(flags),
            f"The server lacks {pluralize(len(missing), 'extension')}: {format_names(missing)}",
            "Types, functions and tables of the dump may need them.",
            "Install the package that brings it on the server (of managed servers: allow it in their "
            "settings), or restore only schemas and tables that do without.",
        )
    if refused := (needed & facts.superuser_extensions) - installed:
        yield Finding(
            "warn",
            f"A superuser has to install {pluralize(len(refused), 'extension')}: {format_names(refused)}",
            f'The login "{facts.user}" is none, so CREATE EXTENSION is likely to be refused.',
            "Let a superuser run CREATE EXTENSION in an empty database, and restore into that as “empty” "
            "with no_extension_comments.",
        )
    commented = {entry.name.removeprefix("EXTENSION ") for entry in toc.entries if entry.kind == "COMMENT"}
    if foreign := commented & needed & facts.foreign_extensions & installed:
        yield Finding(
            failure_level(flags),
            f"The dump comments on {pluralize(len(foreign), 'extension')} of somebody else: "
            f"{format_names(foreign)}",
            f'They are in the database already, and the login "{facts.user}" does not own them.',
            "Tick no_extension_comments.",
        )


def _check_tablespaces(toc: Toc, facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    missing = set(toc.tablespaces()) - facts.tablespaces
    if missing and not flags.no_tablespaces:
        yield Finding(
            failure_level(flags),
            f"The server lacks {pluralize(len(missing), 'tablespace')}: {format_names(missing)}",
            "Tables or indexes of the dump lie in them.",
            "Tick no_tablespaces to put everything into the default one, or create them first.",
        )


def _check_encoding(toc: Toc, facts: TargetFacts, mode: str) -> Iterator[Finding]:
    source = toc.database()
    if mode not in ("empty", "existing") or source is None or facts.encoding in ("UTF8", "", source.encoding):
        return
    yield Finding(
        "warn",
        f'The dump is {source.encoding}, the database "{facts.name}" {facts.encoding}',
        "Characters that it does not have make the restore fail.",
        "Restore into a new database (--as NAME, without --mode), which gets the source's encoding.",
    )


def _check_locks(needed: int, facts: TargetFacts) -> Iterator[Finding]:
    if needed <= facts.lock_budget:
        return
    surely = needed > facts.lock_budget * LOCK_CAPACITY_FACTOR
    yield Finding(
        "stop" if surely else "warn",
        f"A single transaction would hold about {needed:,} locks; the server has room for "
        f"{facts.lock_budget:,}",
        "It fails with “out of shared memory” then, and changes nothing."
        if surely
        else "That may just do on a quiet server; if not, it fails with “out of shared memory” and changes "
        "nothing.",
        "Turn single_transaction off (parallel jobs do that too), or raise max_locks_per_transaction and "
        "restart the server.",
    )
