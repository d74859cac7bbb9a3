"""Pre-flight checks of the privileges that the restored objects will have, and of the provider's objects."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

from jobs.restore.plan import RestorePlan
from jobs.restore.preflight.superuser import check_foreign
from jobs.runtime.finding import Finding, Forecast
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.default_privileges import DefaultPrivilege, read_default_privileges
from pgbr.postgres.dumpfiles.script.grants import KEEP_PRIVILEGES, OptionalGrants
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.privileges import optional_entries, privilege_statements, records_privileges
from pgbr.postgres.restore.scope import optional_roles, restore_scope
from pgbr.postgres.restore.superuser import split_foreign
from pgbr.util.text import format_names, pluralize

ONE_TRANSACTION = (
    "pgbr suspends them only in a single transaction, so omit `--jobs`, `--continue-on-error`, "
    "`--no-exit-on-error` and `--no-single-transaction`."
)
SCRIPT_WITHOUT_PRIVILEGES = Finding(
    "ok",
    "The script's GRANT and REVOKE statements are skipped",
    "PUBLIC can call every function, even one that the script closes. The job lists those.",
)


def plan_privileges(
    inside: Session | None,
    contents: Contents,
    facts: TargetFacts,
    flags: RestoreFlags,
    mode: str,
    plan: RestorePlan,
    recreated: Toc | None,
    *,
    recorded: bool | None,
) -> tuple[RestorePlan, list[Finding]]:
    """Return the plan that gets the privileges right, and the findings about them.

    pg_restore cannot add statements to its transaction, so pgbr sends its SQL if `PrivilegeSteps` has any.
    `recreated` holds the objects that an in-place table restore creates. `recorded` says whether the dump was
    made with privileges, and is None for an upload.
    """
    if not mode:
        return plan, []
    toc = contents.toc
    try:
        entries = optional_entries(toc, flags.without_selection if recreated else flags, mode) if toc else []
        found = [] if recreated else list(_check_foreign(toc, facts, flags, mode, plan))
    except InvalidFlags:  # The other checks report an unusable pattern.
        return plan, []
    creates = flags.restores_definitions and not (toc and toc.data_only)
    if recreated:
        entries = [entry for entry in entries if not recreated.by_id.keys().isdisjoint(entry.depends_on[:1])]
        creates = bool(recreated.entries) and not flags.as_table
    if toc and entries:
        found += _check_grants(replace(toc, entries=tuple(entries)), facts, flags)
    elif not (toc or flags.restores_privileges):
        found.append(SCRIPT_WITHOUT_PRIVILEGES)
    has_own = records_privileges(contents) if recorded is None else recorded
    plan = replace(plan, source_privileges=creates and has_own and flags.restores_privileges)
    defaults = []
    if inside is not None and creates and not plan.via_swap:
        with read_only_transaction(inside):
            defaults = read_default_privileges(inside, flags.role, any_creator=toc is None)
        found += _check_defaults(defaults, facts.name, plan, has_own=has_own, known=bool(toc or recorded))
    has_steps = (defaults and plan.source_privileges) or (entries and flags.restores_privileges)
    if toc and has_steps and plan.single_transaction and not recreated:
        plan = replace(plan, via_sql=True)
    return plan, found


def _check_foreign(
    toc: Toc | None, facts: TargetFacts, flags: RestoreFlags, mode: str, plan: RestorePlan
) -> Iterator[Finding]:
    loads_target = not plan.via_swap and (facts.empty or mode == "existing")
    if toc and facts.foreign_objects and loads_target:
        _, labels = split_foreign(restore_scope(toc, flags, mode).toc, facts.foreign_objects)
        yield from check_foreign(labels, facts, flags)


def _check_grants(toc: Toc, facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    """Say which of the privilege entries in `toc` are not restored."""
    if flags.restores_privileges:
        if missing := optional_roles(toc, flags) - facts.roles:
            yield Forecast(
                "warn",
                f"The privileges of {pluralize(len(missing), 'role')} that the server lacks will be skipped: "
                f"{format_names(missing)}",
                remedy="If your application needs these roles, create them first.",
            )
        return
    grants = OptionalGrants(restores_all=False)
    for entry in toc.entries:
        for statement in privilege_statements(entry):
            grants.accepts(statement)
    if grants.opened:
        title = f"Without privileges, PUBLIC can use {format_names(grants.opened)}"
        yield Finding("warn", title, "It could not in the source.", KEEP_PRIVILEGES)


def _check_defaults(
    defaults: Sequence[DefaultPrivilege], name: str, plan: RestorePlan, *, has_own: bool, known: bool
) -> Iterator[Finding]:
    """Say what the target's default privileges do to the restored objects.

    `has_own` means that the dump is taken to record privileges, and `known` that this is certain.
    """
    subject = f'The default privileges of "{name}"'
    suspended = plan.source_privileges and plan.single_transaction
    closed = {one.objects.lower() for one in defaults if not one.added}
    if closed and plan.source_privileges and not (suspended and plan.client):
        yield Finding(
            "warn",
            f"{subject} close restored {format_names(closed)} to PUBLIC, even where the source did not",
            remedy="Grant what your roles need after the restore.",
        )
    added = [one for one in defaults if one.added]
    if not added:
        return
    if suspended:
        yield _suspended_defaults(added, subject, known=known)
    else:
        yield _applied_defaults(added, subject, plan, has_own=has_own)


def _suspended_defaults(added: Sequence[DefaultPrivilege], subject: str, *, known: bool) -> Finding:
    """Report that the restored objects do not get the privileges that the target's defaults add."""
    grantees = format_names({one.grantee or "PUBLIC" for one in added})
    title = f"{subject} for {grantees} are not applied to the restored objects"
    detail = "These get the privileges that the dump records."
    if known:
        return Finding("ok", title, detail)
    remedy = "If it was made without privileges, use `--no-privileges` to apply them."
    return Finding("warn", title, detail, remedy)


def _applied_defaults(
    added: Sequence[DefaultPrivilege], subject: str, plan: RestorePlan, *, has_own: bool
) -> Finding:
    """Warn that the restored objects get the privileges that the target's defaults add."""
    remove = " ".join(f"{one.statement(enable=False).decode()};" for one in added)
    add = " ".join(f"{one.statement(enable=True).decode()};" for one in added)
    remedy = f"To withhold them, run this before the restore: {remove} Run this after it: {add}"
    if plan.source_privileges:
        remedy = f"{ONE_TRANSACTION} {remedy}"
    elif has_own:
        remedy = KEEP_PRIVILEGES
    gains: set[str] = set()
    for one in added:
        grantee = one.grantee or "PUBLIC"
        gains.add(f"{grantee} gets {', '.join(one.privileges)} on {one.objects.lower()}")
    return Finding(
        "warn",
        f"{subject} apply to the restored objects, even where the source gave no access",
        f"{'; '.join(sorted(gains))}.",
        remedy,
    )
