"""Pre-flight checks of a dump's needs: client, version, extensions, tablespaces and locks."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.restore.preflight.manual_steps import check_manual_steps
from jobs.restore.preflight.newer_versions import check_rejected_definitions
from jobs.restore.preflight.superuser import check_archive, installed_extensions, skippable_extensions
from jobs.runtime.finding import Finding, LevelName, PossibleFailure
from pgbr.postgres.client.errors import InvalidFlags, NoSuitableClient
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.publications import excluded_tables
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import UPPERCASE_ADVICE
from pgbr.postgres.introspect.lock_table import lock_capacity
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.client import choose_client, needs_sql_script
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.hints import Attempt
from pgbr.postgres.restore.scope import estimate_locks, restore_scope
from pgbr.postgres.restore.superuser import candidate_scope
from pgbr.util.text import format_names, pluralize


def check_version(
    source_major: int | None, contents: Contents, facts: TargetFacts, flags: RestoreFlags, noun: str = "dump"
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
    mode = "existing" if facts.exists and not facts.empty else "new"
    options = Attempt(mode=mode, target=facts).continue_flags
    skip = "" if flags.accept_errors else f", or use {options} to skip the statements that fail"
    yield Finding(
        failure_level(flags),
        f"The {noun} is from PostgreSQL {major}, but the target runs the older PostgreSQL {facts.major}",
        f"The {noun} may use features that the target does not support.",
        f"Restore into PostgreSQL {major} or later{skip}.",
    )


def check_client(
    contents: Contents, facts: TargetFacts, flags: RestoreFlags, toolsets: Sequence[Toolset]
) -> Iterator[Finding]:
    """Check that an installed pg_restore can read the dump and supports the options."""
    words = contents.in_words()
    description = f"{words[0].upper()}{words[1:]}"
    toc = contents.toc
    if toc is None:
        needs = "The roles, extensions and privileges that it needs cannot be checked in advance."
        yield Finding("ok", f"{description}: pgbr runs the statements directly", needs)
        return
    try:
        client = choose_client(toc.reader_major, facts.major, toolsets, toc.compression)
    except NoSuitableClient as error:
        yield Finding("stop", error.reason, description, error.advice)
        return
    via_sql = (
        "The archive is converted to SQL and restored in one job, because the server does not support the "
        "transaction_timeout setting that this pg_restore sends."
    )
    yield Finding(
        "ok",
        f"{description}: restored with pg_restore {client.label}",
        via_sql if needs_sql_script(client, facts.major) else "",
    )
    for problem in flags.unsupported_options(client):
        yield Finding("stop", problem.rstrip("."), remedy="Omit this option.")


def single_job_finding(tables: Sequence[str]) -> Finding:
    """Return the finding that explains why these tables rule out a parallel restore."""
    return Finding(
        "ok",
        f"The restore uses one job because of triggers or NOT VALID constraints on {format_names(tables)}",
        "A parallel pg_restore can create them before the rows of partitions or child tables are loaded, "
        "which would change or reject those rows.",
    )


def check_contents(toc: Toc, facts: TargetFacts, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    """Check the selected objects against the target's extensions, tablespaces and limits."""
    try:
        selection = restore_scope(toc, flags, mode, facts.assumable)
    except InvalidFlags as error:
        yield Finding("stop", str(error).rstrip("."))
        return
    if selection.unmatched:
        yield Finding(
            "stop",
            f"Nothing in the dump matches {format_names(selection.unmatched)}",
            remedy=f"Correct the pattern. {UPPERCASE_ADVICE} If the table was already dropped, select an "
            "older backup, or an earlier time for a recovery.",
        )
    yield from _check_dependencies(selection.missing, facts, mode)
    yield from _check_extensions(selection.toc, facts, flags, mode)
    scope = candidate_scope(toc, flags, mode) if flags.skip_superuser_objects else selection.toc
    yield from check_archive(scope, facts, flags, mode)
    yield from check_manual_steps(selection.toc, flags, facts, mode)
    yield from check_rejected_definitions(selection.toc, facts.major, failure_level(flags))
    yield from _check_excluded_tables(toc, selection.toc, flags, mode)
    yield from _check_tablespaces(selection.toc, facts, flags)
    yield from _check_encoding(toc, facts, mode)
    if flags.in_one_transaction(mode):
        yield from _check_locks(estimate_locks(selection.toc, flags, facts.major), facts)


def _check_dependencies(missing: Sequence[str], facts: TargetFacts, mode: str) -> Iterator[Finding]:
    """Warn about objects that the selection needs but does not include.

    An existing database probably has most of them already, so it gets one combined warning.
    """
    if missing and mode == "existing":
        yield PossibleFailure(
            "warn",
            "The selected objects depend on objects that are not selected",
            " ".join(missing),
            f'Make sure that they exist in the database "{facts.name}".',
        )
    elif missing:
        yield from (Finding("warn", sentence.rstrip(".")) for sentence in missing)


def failure_level(flags: RestoreFlags) -> LevelName:
    """Return the severity of a finding about a statement that is certain to fail.

    It is "warn" if the restore continues on errors, and otherwise "stop".
    """
    return "warn" if flags.accept_errors else "stop"


def _check_extensions(toc: Toc, facts: TargetFacts, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    needed = set(toc.extensions())
    installed = installed_extensions(facts, mode)
    missing = needed - facts.extensions - installed
    skippable = bool(missing) and skippable_extensions(toc, missing)
    if missing and not (skippable and flags.skip_superuser_objects):
        yield Finding(
            failure_level(flags),
            f"The server is missing {pluralize(len(missing), 'extension')}: {format_names(missing)}",
            "Types, functions and tables in the dump may depend on them.",
            "Install their packages on the server, or allow them in the settings of a managed service. "
            + (
                "To skip them, use `--preset managed` or `--skip-superuser-objects`."
                if skippable
                else "Otherwise, restore only the schemas and tables that do not need them."
            ),
        )
    commented = {entry.name.removeprefix("EXTENSION ") for entry in toc.entries if entry.kind == "COMMENT"}
    if foreign := commented & needed & facts.foreign_extensions & installed:
        yield Finding(
            failure_level(flags),
            f"The dump has comments on {pluralize(len(foreign), 'extension')} owned by another role: "
            f"{format_names(foreign)}",
            f'They are already installed, and the role "{facts.user}" cannot comment on them.',
            "Use `--no-extension-comments`.",
        )


def _check_excluded_tables(toc: Toc, scope: Toc, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    """Name the publications that cannot be created, because a table that they exclude is not restored."""
    if mode == "existing" or not flags.restores_definitions:  # An existing database may have the tables.
        return
    dumped, restored = (
        {(entry.schema, entry.name) for entry in one.entries if entry.kind == "TABLE"} for one in (toc, scope)
    )
    # An archive does not define the tables that an extension creates, such as spatial_ref_sys.
    has_extensions = any(entry.kind == "EXTENSION" for entry in scope.entries)
    for name, tables in excluded_tables(scope).items():
        if missing := tables - restored:
            yield PossibleFailure(
                "warn" if has_extensions and not missing & dumped else failure_level(flags),
                f'The publication "{name}" excludes tables that are not restored: '
                f"{format_names(map(qualified_name, missing))}",
                "PostgreSQL cannot create it without them.",
                "Unless an extension creates them, use `--no-publications`, and create the publications "
                "afterwards.",
            )


def _check_tablespaces(toc: Toc, facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    missing = set(toc.tablespaces()) - facts.tablespaces
    if missing and not flags.no_tablespaces:
        yield Finding(
            failure_level(flags),
            f"The server is missing {pluralize(len(missing), 'tablespace')}: {format_names(missing)}",
            "Tables or indexes in the dump are stored in them.",
            "Create them first, or use `--no-tablespaces` to restore into the default tablespace.",
        )


def _check_encoding(toc: Toc, facts: TargetFacts, mode: str) -> Iterator[Finding]:
    source = toc.database()
    if mode not in ("empty", "existing") or source is None or facts.encoding in ("UTF8", "", source.encoding):
        return
    yield PossibleFailure(
        "warn",
        f'The dump is encoded in {source.encoding}, but the database "{facts.name}" uses {facts.encoding}',
        "The restore fails if the dump contains characters that the target cannot store.",
        "To keep the encoding of the source, restore into a new database (`--mode new --as NAME`).",
    )


def _check_locks(needed: int, facts: TargetFacts) -> Iterator[Finding]:
    if needed <= facts.lock_budget:
        return
    surely = needed > lock_capacity(facts.lock_budget, facts.major)
    yield PossibleFailure(
        "stop" if surely else "warn",
        f"A single transaction needs about {needed:,} locks, but the server is configured for "
        f"{facts.lock_budget:,}",
        'The restore would fail with "out of shared memory" and change nothing.'
        if surely
        else 'This may succeed on an idle server. Otherwise the restore fails with "out of shared memory" '
        "and changes nothing.",
        "Use `--no-single-transaction`, or raise max_locks_per_transaction and restart the server. "
        "Parallel restores do not use a single transaction either.",
    )
