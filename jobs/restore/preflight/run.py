"""Pre-flight checks, which run when a restore is requested and again in the worker."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from jobs.catalog.artifact import BackupFile
from jobs.restore.preflight.compatibility import check_client, check_contents, check_version
from jobs.restore.preflight.newer_versions import check_rejected_text
from jobs.restore.preflight.target_state import check_database, check_server
from jobs.runtime.finding import Finding, Forecast
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dump.standby import Standby
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import format_problems, mode_problems
from pgbr.postgres.restore.options import MODES
from pgbr.util.text import format_bytes

SEVERITY_ORDER = ("stop", "warn", "ok")

NOT_RENAMABLE = Finding(
    "stop",
    "The selection cannot be restored under another name",
    "This requires one table with its definition and rows, from a backup or upload that is not in plain "
    "format.",
    "Select the table with `--table`, and use `--mode existing`. Omit `--schema-only`, `--data-only`, "
    "`--section` and `--continue-on-error`.",
)
ERRORS_ACCEPTED = Forecast(
    "warn",
    "The restore continues after errors, so objects or rows may be missing afterwards",
    "The job completes with warnings that list the failed statements.",
)


def collect_findings(
    contents: Contents,
    facts: TargetFacts,
    flags: RestoreFlags,
    mode: str,
    toolsets: Sequence[Toolset],
    *,
    free_bytes: int | None,
    needed_bytes: int,
    source_major: int | None,
    protected: bool,
    own: bool = False,
    full_source: bool = False,
    recreated: Toc | None = None,
) -> list[Finding]:
    """Return all pre-flight findings: blockers first, then warnings, then passed checks.

    - `free_bytes` is the free space for staging, or None if the dump is not staged. `needed_bytes` is the
      space that staging needs.
    - `source_major` is the major version of the dumped server, used if the dump does not record it.
    - `own` means that the target is pgbr's metadata database.
    - `full_source` means that the source is known to be a full dump.
    - `recreated` holds the objects that an in-place table restore creates, and is None for any other restore.
    """
    if contents.toc is not None and contents.toc.data_only and mode == "existing":
        flags = replace(flags, data_only=True)  # Its rows are appended whatever the options say.
    plain, full = contents.toc is None, full_source and flags.restores_everything
    if not mode:  # There is no safe default mode, and all other checks depend on the mode.
        return sort_by_severity([*check_server(facts, mode, protected=protected, own=own)])
    in_place = recreated is not None
    found = list(_check_options(contents, flags, mode, empty=facts.empty))
    found += check_server(facts, mode, protected=protected, own=own)
    if mode in MODES:
        found += check_database(facts, flags, mode, plain=plain, full=full, in_place=in_place)
    found += check_version(source_major, contents, facts, flags)
    found += check_rejected_text(contents, facts.major)
    found += check_client(contents, facts, flags, toolsets)
    if recreated is not None:
        found += check_contents(recreated, facts, flags.without_selection, mode)
    elif flags.as_table:
        found.append(NOT_RENAMABLE)
    if contents.toc is not None and not in_place:
        found += check_contents(contents.toc, facts, flags, mode)
    found += _check_disk_space(contents, flags, free_bytes, needed_bytes)
    if flags.accept_errors:
        found.append(ERRORS_ACCEPTED)
    return sort_by_severity(found)


def sort_by_severity(found: Sequence[Finding]) -> list[Finding]:
    return sorted(found, key=lambda finding: SEVERITY_ORDER.index(finding.level))


def blocking_findings(found: Sequence[Finding]) -> list[Finding]:
    return [finding for finding in found if finding.level == "stop"]


def is_blocked(found: Sequence[Finding]) -> bool:
    """Return whether a job cannot start even if its user accepts its risks."""
    return any(finding.risk is None for finding in blocking_findings(found))


def _check_options(contents: Contents, flags: RestoreFlags, mode: str, *, empty: bool) -> Iterator[Finding]:
    problems = mode_problems(flags, mode, plain=contents.format == "plain", empty=empty)
    for problem in [*problems, *format_problems(flags, contents)]:
        yield Finding("stop", problem.rstrip("."))
    if contents.toc is not None and contents.toc.data_only and mode != "existing" and not problems:
        yield Finding(
            "stop",
            "The source contains rows but no table definitions",
            "A new or empty database has no tables to load them into.",
            "Restore the definitions first, then load the rows with `--mode existing`.",
        )


def _check_disk_space(
    contents: Contents, flags: RestoreFlags, free_bytes: int | None, needed_bytes: int
) -> Iterator[Finding]:
    if free_bytes is None or not needed_bytes:
        return
    figures = f"needs {format_bytes(needed_bytes)}, and {format_bytes(free_bytes)} is free"
    if needed_bytes > free_bytes:
        can_stream = contents.format == "custom" and flags.restores_everything and flags.jobs != 1
        instead = ", or use `--jobs 1` to stream the dump" if can_stream else ""
        yield Finding(
            "stop",
            f"Not enough disk space on the worker: the dump {figures}",
            "The dump is first copied to the worker, so that it can be verified or read in parallel.",
            f"Free up space in the worker's temporary directory{instead}.",
        )
    else:
        yield Finding("ok", f"Enough disk space on the worker: the dump {figures}")


def streaming_finding(needed_bytes: int, free_bytes: int) -> Finding:
    """Return the warning for a dump that is streamed because there is no space to stage it."""
    return Finding(
        "warn",
        "The dump is streamed with one job, which is slower",
        f"A copy on the worker needs {format_bytes(needed_bytes)}, and {format_bytes(free_bytes)} is free.",
        "For a faster restore, free up space in the worker's temporary directory.",
    )


def check_backup(stored: BackupFile) -> Iterator[Finding]:
    """Warn if a backup lacks rows that could not be dumped, or may be older than its date."""
    if not stored.recovered:  # A recovery names its unlogged tables itself.
        for warning in MissingRows.from_manifest(stored.manifest).warnings():
            yield Finding("warn", "Some rows are missing from this backup", warning)
    standby = Standby.from_manifest(stored.manifest)
    if standby:
        for warning in standby.warnings():
            yield Finding("warn", "This backup may be older than its date", warning)
