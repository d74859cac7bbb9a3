"""Inspect the target, run the pre-flight checks and prepare a restore before anything is written."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from jobs.connections.metadata_database import QueryRunner, is_own_database, run_directly
from jobs.models import BackupJob
from jobs.restore.access_check.forecast import forecast_access
from jobs.restore.extensions.usage import Source
from jobs.restore.plan import RestorePlan, plan_restore
from jobs.restore.preflight.children import check_children
from jobs.restore.preflight.column_versions import plan_column_versions
from jobs.restore.preflight.compatibility import single_job_finding
from jobs.restore.preflight.extensions import plan_extensions
from jobs.restore.preflight.live_state import (
    excluded_tables,
    missing_rows_risks,
    replication_risks,
    with_live_partitions,
)
from jobs.restore.preflight.locales import check_locales, check_replaced_locale
from jobs.restore.preflight.missing_roles import RoleCheck, RoleReview
from jobs.restore.preflight.money import FormatCheck
from jobs.restore.preflight.newer_objects import check_dependents, check_remaining_tables
from jobs.restore.preflight.outside_objects import missing_objects, outside_risk, script_warning
from jobs.restore.preflight.privileges import plan_privileges
from jobs.restore.preflight.run import (
    blocking_findings,
    collect_findings,
    is_blocked,
    sort_by_severity,
    streaming_finding,
)
from jobs.restore.preflight.schemas import check_schemas, discount_schemas
from jobs.restore.preflight.settings import check_settings
from jobs.restore.role_sources import ScriptReader, SourceRoles, read_source_roles
from jobs.restore.scrubbed_target import DataSource, check_scrubbed_target
from jobs.restore.suspect_backup import check_suspect_backup
from jobs.restore.tables.plan import NotInPlace, TablePlan, plan_tables
from jobs.risks.found import FoundRisk
from jobs.runtime.control import JobControl
from jobs.runtime.finding import Finding, Forecast, PossibleFailure, Shortfall, Unchecked, record_risks
from jobs.runtime.interface import JobFailed
from jobs.runtime.programs import toolsets, toolsets_for
from jobs.runtime.risk_log import RiskLog
from jobs.runtime.scratch import RESERVE_BYTES, free_bytes
from jobs.runtime.steps_left import StepLeft, note_unchecked
from jobs.target.create import DatabaseProperties
from jobs.target.lock import TargetLock, find_database_oid
from jobs.target.properties import source_properties
from jobs.target.protection import protection_reason
from jobs.target.role_creation import create_roles
from jobs.target.settings_plan import SettingsPlan, plan_settings
from jobs.target.tables.exclusions import check_lost_exclusions
from jobs.target.tables.triggers import check_repack
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import InvalidFlags, NoClientTools
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.dump.outside_objects import OutsideObject
from pgbr.postgres.dump.scope import FULL
from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.partition_order import partitions_first
from pgbr.postgres.dumpfiles.archive.select import format_use_list
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import archive_inventory, qualified_name
from pgbr.postgres.dumpfiles.patterns import UPPERCASE_ADVICE
from pgbr.postgres.introspect.server_roles import inspect_roles
from pgbr.postgres.introspect.target import TargetFacts, inspect_target
from pgbr.postgres.restore.client import choose_client
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import MODES
from pgbr.postgres.restore.role_plan import RolePlan
from pgbr.postgres.restore.scope import conflicting_public_entry, restore_scope

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class RestoreSpec:
    """A description of what to restore and how.

    - `size` is the size of the backup file in bytes.
    - `linkable` means that the file is on this host and need not be copied.
    - `streamed` means that the dump is never on disk, so its table of contents is known only once it arrives.
    - `globals_sql` returns the saved role definitions. It is None if there are none.
    - `script` reads a plain SQL dump, to find the roles that it names.
    - `scope` is how much of the database was dumped (see `pgbr.postgres.dump.scope`), or "" for an upload.
    - `source_findings` are warnings about the source itself.
    - `database` is the "database" section of the source's manifest. It is empty for an upload.
    - `table_dump` means that the source was dumped with --table, and `omits_privileges` with --no-privileges.
    - `properties` replaces the source's encoding and locale in a new database.
    - `may_dump_as_c` means that a migration's pg_dump can be given lc_monetary C.
    - `backup` is the source, if that is a backup.
    """

    contents: Contents
    flags: RestoreFlags
    mode: str
    size: int
    linkable: bool = False
    streamed: bool = False
    globals_sql: Callable[[], bytes] | None = None
    source_major: int | None = None
    scope: str = ""
    source_findings: tuple[Finding, ...] = ()
    stored: bool = False  # a backup or upload, as opposed to the source of a migration
    database: Mapping[str, Any] = field(default_factory=dict)
    table_dump: bool = False
    omits_privileges: bool = False
    properties: DatabaseProperties | None = None
    script: ScriptReader | None = None
    may_dump_as_c: bool = False
    backup: BackupJob | None = None
    missing_rows: MissingRows = field(default_factory=MissingRows)
    outside_objects: Sequence[OutsideObject] = ()

    @property
    def source(self) -> DataSource:
        identifier, name = self.database.get("system_identifier"), self.database.get("dbname")
        database_id = self.backup.database_id if self.backup else None
        return DataSource(str(identifier or ""), str(name or ""), database_id)

    @property
    def is_uploaded_script(self) -> bool:
        """Whether the dump is plain SQL, and no manifest describes its database."""
        return self.script is not None and not self.database

    def read_roles(self) -> SourceRoles:
        return read_source_roles(self.globals_sql, self.script, self.flags)


@dataclass
class PreflightResult:
    """The result of the pre-flight checks: the target's state, the findings and the plan."""

    facts: TargetFacts
    findings: list[Finding]
    plan: RestorePlan
    flags: RestoreFlags
    list_file: Path | None = None
    warnings: list[str] = field(default_factory=list)
    tables: TablePlan | None = None
    roles: RolePlan | None = None
    settings: SettingsPlan = field(default_factory=SettingsPlan)
    incomplete_tables: list[str] = field(default_factory=list)  # See `missing_rows_risks`.

    @property
    def possible_failures(self) -> list[str]:
        return [_format_finding(one) for one in self.findings if isinstance(one, PossibleFailure)]


def run_preflight(
    conninfo: Conninfo,
    name: str,
    session: Session,
    inside: Session | None,
    spec: RestoreSpec,
    scratch: Path,
    read: QueryRunner = run_directly,
    source_roles: SourceRoles | None = None,
    measure_space: Callable[[Path], int] = free_bytes,
) -> PreflightResult:
    """Run the pre-flight checks and plan the restore, without changing the target.

    The metadata database is queried through `read`, which is never in use while waiting for the target
    server.
    """
    facts = discount_schemas(inspect_target(session, inside, name), spec.contents)
    flags = spec.flags.for_mode(spec.mode)
    tools = _ensure_toolsets(spec, facts)
    client = _find_client(spec, facts, tools)
    free = max(0, measure_space(scratch) - RESERVE_BYTES)
    needed = _staging_bytes(spec)
    plan = plan_restore(
        spec.contents, flags, spec.mode, facts.major, client, can_stage=not spec.streamed, facts=facts
    )
    streamed: RestorePlan | None = None
    if spec.stored and plan.staged and needed > free:
        streamed = plan.streamed(spec.contents)
    plan = streamed or plan
    planned = _plan_in_place(inside, spec, flags, facts)
    tables: TablePlan | None = None
    if isinstance(planned, TablePlan):
        tables = planned
        plan = replace(plan, single_transaction=True, jobs=1, staged=True)
    roles = _review_roles(session, spec, flags, facts, tables, source_roles or spec.read_roles())
    facts = roles.facts  # The other checks see the roles that the job will create.
    reason = protection_reason(conninfo, name, facts.system_identifier, inside, scratch, read)
    found = collect_findings(
        spec.contents,
        facts,
        flags,
        spec.mode,
        tools,
        free_bytes=free if plan.staged else None,
        needed_bytes=needed if plan.staged else 0,
        source_major=spec.source_major,
        protected=reason is not None,
        own=inside is not None and is_own_database(inside, read),
        full_source=spec.scope == FULL,
        recreated=tables.recreated if tables else None,
    )
    result = PreflightResult(facts, found, plan, flags, tables=tables, roles=roles.plan)
    _review_database(result, spec, session, inside)
    if facts.empty:  # nothing to drop, and pg_restore --clean fails on some views whose schema is missing
        result.flags = flags.for_mode("empty")
    access = _review_load(result, spec, session, inside)
    found = list(result.findings)
    found += map(Finding.of_risk, _find_risks(result, spec, inside))
    if inside is not None and tables is None:
        found += _check_clean(result, spec, inside)
    if flags.disable_triggers and inside is not None and tables is None:
        found += check_repack(inside)
    if streamed:
        found.append(streaming_finding(needed, free))
    # The first advice must work. That for a provider's objects also resolves the blockers about roles.
    if facts.foreign_objects:
        found = [*found, *roles.findings]
    else:
        found = [*roles.findings, *found]
    if spec.backup:
        suspect = read(partial(check_suspect_backup, spec.backup, spec.contents.toc, flags, spec.mode))
        found = [*suspect, *found]
    unscrubbed = []
    if not spec.flags.may_enter_scrubbed_target:
        identifier = facts.system_identifier
        unscrubbed = check_scrubbed_target(conninfo, name, identifier, inside, scratch, read, spec.source)
    result.findings = sort_by_severity(
        [*unscrubbed, *spec.source_findings, *planned.findings, *access, *found]
    )
    return result


def _review_database(
    result: PreflightResult, spec: RestoreSpec, session: Session, inside: Session | None
) -> None:
    """Add the plans for the database's settings, grants and text formats, and the findings on its locales."""
    facts, flags, via_swap = result.facts, result.flags, result.plan.via_swap
    shared = spec.mode == "existing" and not facts.empty
    result.settings = plan_settings(
        spec.contents, spec.database, flags, scope=spec.scope, table_dump=spec.table_dump, shared=shared
    ).for_server(facts.major)
    if spec.mode in MODES and (loading := session if via_swap else inside) is not None:
        wanted = spec.properties or source_properties(spec.database, spec.contents)
        formats, about_money = FormatCheck(
            loading, spec.contents, spec.database, wanted.ctype, facts, flags, result.settings,
            via_swap=via_swap, partial=spec.table_dump, may_dump_as_c=spec.may_dump_as_c,
        ).run()  # fmt: skip
        result.plan = replace(result.plan, formats=formats)
        result.findings += [
            *check_settings(session, result.settings, facts, flags, spec.mode, via_swap=via_swap),
            *check_locales(loading, spec.contents, wanted, facts, flags, via_swap=via_swap, mode=spec.mode),
            *about_money,
        ]
        if spec.mode == "replace" and facts.exists:
            head = spec.contents.plain_head if spec.is_uploaded_script else None
            result.findings += check_replaced_locale(session, facts.name, wanted, head)


def _review_load(
    result: PreflightResult, spec: RestoreSpec, session: Session, inside: Session | None
) -> list[Finding]:
    """Adapt the plan to the dump's objects, and add their findings. Return those about privileges."""
    facts, flags, plan, tables = result.facts, result.flags, result.plan, result.tables
    toc, found = spec.contents.toc, result.findings
    if spec.mode in MODES and tables is None:
        source = Source(spec.contents, spec.database, flags, spec.mode, spec.stored, spec.scope == FULL)
        steps, needs = plan_extensions(
            source, facts, session, inside, via_swap=plan.via_swap, atomic=plan.single_transaction
        )
        plan, serial = plan_column_versions(toc, session, plan.with_extensions(steps))
        found += [*needs, *serial]
    recreated = tables.recreated if tables else None
    recorded = not spec.omits_privileges if spec.database or spec.scope else None  # An upload does not say.
    plan, access = plan_privileges(
        inside, spec.contents, facts, flags, spec.mode, plan, recreated, recorded=recorded
    )
    if toc is not None and inside is not None and tables is None and not plan.via_swap:
        found += check_lost_exclusions(inside, toc, flags, spec.mode)
    if plan.serial_tables and tables is None:
        found.append(single_job_finding(plan.serial_tables))
    elif plan.ordered_because and tables is None:
        found.append(Finding("ok", f"The restore uses one job, because {plan.ordered_because}"))
    found += check_children(toc, flags, spec.mode)
    found += check_schemas(toc, flags, spec.mode, inside, via_swap=plan.via_swap)
    result.plan = plan
    return access


def _check_clean(result: PreflightResult, spec: RestoreSpec, inside: Session) -> Iterator[Finding]:
    flags = result.flags
    toc = spec.contents.toc
    if toc is None or not (flags.clean and flags.restores_definitions) or is_blocked(result.findings):
        return
    restored = restore_scope(toc, flags, spec.mode).toc
    yield from check_dependents(inside, restored, result.facts, flags)
    if not (flags.tables or spec.table_dump):
        yield from check_remaining_tables(inside, toc, restored, spec.backup.flags if spec.backup else {})


def _find_risks(result: PreflightResult, spec: RestoreSpec, inside: Session | None) -> list[FoundRisk]:
    """Return the risks for the target's rows, replication and privileges, and for missing objects."""
    facts, flags, toc, tables = result.facts, result.flags, spec.contents.toc, result.tables
    if spec.mode not in MODES:
        return []
    try:
        created = tables.recreated if tables else toc and restore_scope(toc, flags, spec.mode).toc
    except InvalidFlags:  # The other checks report an unusable pattern.
        return []
    risks: list[FoundRisk] = []
    if flags.restores_definitions and (spec.outside_objects or flags.schemas or flags.exclude_schemas):
        loaded = None if result.plan.via_swap else inside
        if missing := missing_objects(spec.outside_objects, toc, created, loaded):
            risks.append(outside_risk(missing))
            result.warnings.append(script_warning(missing))
    is_refresh = flags.may_enter_scrubbed_target  # It gives the loaded database its target's access later.
    if inside is None or not facts.tables or is_refresh:
        return risks
    incomplete = {*spec.missing_rows.unlogged, *spec.missing_rows.row_security}
    incomplete.update(excluded_tables(inside, toc, spec.backup.flags if spec.backup else {}))
    cleans = spec.mode == "existing" and flags.clean and flags.restores_definitions and not tables
    if tables:
        incomplete &= set(map(qualified_name, tables.replaced))
    elif cleans and created and toc:
        recreated = archive_inventory(created).tables
        # Dropping a table also drops its partitions in the schemas that are not selected.
        incomplete.update(map(qualified_name, {*archive_inventory(toc).tables} - {*recreated}))
        incomplete &= with_live_partitions(inside, recreated)
    elif spec.mode != "replace":
        return risks
    result.incomplete_tables = sorted(incomplete)
    risks += missing_rows_risks(inside, facts.name, incomplete)
    if cleans:
        risks += replication_risks(facts, via_swap=False)
    if created and not tables:
        risks += forecast_access(inside, created, facts, flags, result.plan, result.roles)
    return risks


def _review_roles(
    session: Session,
    spec: RestoreSpec,
    flags: RestoreFlags,
    facts: TargetFacts,
    tables: TablePlan | None,
    source: SourceRoles,
) -> RoleReview:
    toc, flags = (tables.recreated, flags.without_selection) if tables else (spec.contents.toc, flags)
    inspect = partial(inspect_roles, session, creating=flags.missing_roles == "create")
    in_place, outline = tables is not None, not spec.stored and spec.scope == FULL
    check = RoleCheck(toc, in_place, flags, spec.mode, spec.database, source, facts, inspect, outline)
    return replace(check, is_source_server=is_source_server(session, spec, facts)).run()


def is_source_server(session: Session, spec: RestoreSpec, facts: TargetFacts) -> bool:
    """Return whether the target's server has the source database, and so had all of the source's roles.

    The identifier is not enough, because servers that start from one image share it.
    """
    if not facts.system_identifier or facts.system_identifier != spec.source.system_identifier:
        return False
    return find_database_oid(session, spec.source.name) is not None


def _plan_in_place(
    inside: Session | None, spec: RestoreSpec, flags: RestoreFlags, facts: TargetFacts
) -> TablePlan | NotInPlace:
    toc = spec.contents.toc
    if spec.mode != "existing" or not spec.stored or toc is None or inside is None:
        return NotInPlace()
    return plan_tables(inside, toc, flags, facts)


def run_locked_preflight(
    lock: TargetLock, spec: RestoreSpec, folder: Path, control: JobControl
) -> PreflightResult:
    """Run the pre-flight checks in a worker, through the sessions that hold the target's lock.

    The worker's jobs share one connection to the metadata database, so it is only borrowed briefly.
    """
    session, read = lock.any_session, control.retry_on_outage
    with cancellation.cancel_when(control.stopped):
        roles = spec.read_roles()  # Reading the source must not count toward the time limit of the queries.
        if spec.flags.missing_roles == "create":
            roles.scan(math.inf)
        with lock.session_group.query_limits():
            result = run_preflight(lock.conninfo, lock.name, session, lock.inside, spec, folder, read, roles)
    result.findings = record_risks(result.findings, control.risks)
    return result


def prepare_target(
    lock: TargetLock, preflight: PreflightResult, spec: RestoreSpec, folder: Path, risks: RiskLog
) -> None:
    """Prepare a checked restore: create missing roles if requested, and write pg_restore's list file.

    Raises `JobFailed` with all blocking findings if there are any, or else for the risks that stop the job.
    """
    if blockers := blocking_findings(preflight.findings):
        raise JobFailed(" ".join(_format_finding(finding) for finding in blockers))
    risks.decide()
    lasting = (one for one in preflight.findings if one.level == "warn" and not isinstance(one, Forecast))
    for finding in lasting:
        text = _format_finding(finding)
        if isinstance(finding, Unchecked):
            note_unchecked(preflight.warnings, [text])
        else:
            preflight.warnings.append(StepLeft(text) if isinstance(finding, Shortfall) else text)
    if preflight.roles is not None:
        preflight.warnings += create_roles(lock.any_session, preflight.roles)
    if not spec.streamed and preflight.tables is None:
        preflight.list_file = write_list_file(spec.contents.toc, preflight, spec.mode, folder)


def _ensure_toolsets(spec: RestoreSpec, facts: TargetFacts) -> list[Toolset]:
    """Return the client tools, installing a pg_restore that reads the archive if there is none."""
    if (toc := spec.contents.toc) is not None:
        try:
            return toolsets_for(max(toc.reader_major, facts.major), toc.compression)
        except NoClientTools as error:
            log.warning("%s", error)  # The findings report the missing tools.
    return toolsets()


def _find_client(spec: RestoreSpec, facts: TargetFacts, tools: Sequence[Toolset]) -> Toolset | None:
    toc = spec.contents.toc
    if toc is None:
        return None
    try:
        return choose_client(toc.reader_major, facts.major, tools, toc.compression)
    except NoClientTools:
        return None  # The findings report the missing tools.


def _staging_bytes(spec: RestoreSpec) -> int:
    """Return the bytes of disk space that staging needs. For compressed files this is an estimate."""
    if spec.linkable and spec.contents.is_verbatim and spec.contents.format != "directory":
        return 0
    return int(spec.size * spec.contents.growth)


def write_list_file(toc: Toc | None, preflight: PreflightResult, mode: str, folder: Path) -> Path | None:
    """Write the file for pg_restore --use-list and return its path, or None to restore everything.

    Warnings are added to `preflight`. Raises `JobFailed` if a pattern matches nothing.
    """
    if toc is None:
        return None
    warnings = preflight.warnings
    chosen = restore_scope(toc, preflight.flags, mode, preflight.facts.assumable)
    if chosen.unmatched:
        raise JobFailed(f"Nothing in the archive matches {', '.join(chosen.unmatched)}. {UPPERCASE_ADVICE}")
    ids, public = chosen.chosen, conflicting_public_entry(chosen.toc, preflight.flags)
    if public and (preflight.plan.via_swap or preflight.facts.has_public):
        ids = tuple(each for each in ids or toc.by_id if each != public.dump_id)
        if preflight.flags.restores_owners and public.owner != "pg_database_owner":
            warnings.append(
                f'The schema public keeps its current owner. Its owner in the source is "{public.owner}".'
            )
    if preflight.flags.clean and any(entry.kind == "INDEX ATTACH" for entry in chosen.toc.entries):
        ids = partitions_first(toc, ids or tuple(toc.by_id))
    if ids is None:
        return None
    warnings += [one for one in chosen.missing if not any(one in warning for warning in warnings)]
    path = folder / "list"
    path.write_text(format_use_list(toc.unfold(ids)), encoding="utf-8")
    return path


def _format_finding(finding: Finding) -> str:
    parts = finding.title, finding.detail, finding.remedy
    # A part that ends with a statement must stay fit for pasting.
    return " ".join(part if part.endswith(";") else f"{part.rstrip('.')}." for part in parts if part)
