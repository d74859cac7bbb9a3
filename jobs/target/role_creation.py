"""Create the roles and memberships that the pre-flight checks have planned."""

from __future__ import annotations

import psycopg

from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.runtime.steps_left import StepLeft
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.restore.newer_versions import BACKSLASH_ADVICE, STANDARD_STRINGS, is_unsupported_setting
from pgbr.postgres.restore.role_plan import MEMBERSHIP_OPTIONS_SINCE, RolePlan
from pgbr.postgres.restore.saved_roles import SavedRole
from pgbr.util.text import quote_identifier

ALREADY_EXISTS = (psycopg.errors.DuplicateObject, psycopg.errors.UniqueViolation)


def create_roles(session: Session, plan: RolePlan) -> list[str]:
    """Carry out a plan, and return messages about it for the job's history. Raises `JobFailed`.

    One transaction does it all. A later attempt leaves existing roles alone, so it would not complete a role
    that an interrupted attempt had left without its settings.
    """
    with_options = session.info.server_version // 10000 >= MEMBERSHIP_OPTIONS_SINCE
    problems: list[str] = []
    created: list[SavedRole] = []
    with session.transaction():
        for role in plan.roles:
            if _create_role(session, role, plan, problems):
                created.append(role)
        problems += _grant_memberships(session, plan, created, with_options=with_options)
        for role in created:
            problems += _restore_settings(session, role)
    if not created:
        return list(map(StepLeft, problems))
    names = ", ".join(role.name for role in created)
    return [
        f"These roles were created, and remain if the restore fails or is undone: {names}.",
        *map(StepLeft, problems),
    ]


def _create_role(session: Session, role: SavedRole, plan: RolePlan, problems: list[str]) -> bool:
    """Return whether the role was created. Another job may have been faster."""
    error = _try_execute(session, role.create_statement())
    if error and not isinstance(error, ALREADY_EXISTS):
        problem = f'The role "{role.name}" could not be created: {first_line(error)}. Create it manually'
        if role.name in plan.required:
            raise JobFailed(f"{problem}, or use `--missing-roles skip`. No roles were created.")
        problems.append(f"{problem}.")
    return error is None


def _grant_memberships(
    session: Session, plan: RolePlan, created: list[SavedRole], *, with_options: bool
) -> list[str]:
    """Grant the planned memberships, and return a message for each that the server refuses."""
    grants: list[str] = []
    for role in created:
        if role.name in plan.self_grants:
            grants.append(f"GRANT {quote_identifier(role.name)} TO CURRENT_USER")
    for membership in plan.memberships:
        grants.append(membership.statement(with_options=with_options))
    problems: list[str] = []
    for grant in grants:
        error = _try_execute(session, grant)
        if error and not isinstance(error, ALREADY_EXISTS):
            problems.append(
                f"A membership could not be granted: {first_line(error)}. Have a PostgreSQL superuser run: "
                f"{grant};"
            )
    return problems


def _restore_settings(session: Session, role: SavedRole) -> list[str]:
    """Apply a new role's settings, and return a message for each that the server refuses."""
    problems: list[str] = []
    for name, statement in role.settings.items():
        error = _try_execute(session, statement)
        if not error:
            continue
        advice = "Have a PostgreSQL superuser set it with ALTER ROLE."
        if is_unsupported_setting(name, "off", session.info.server_version // 10000):
            advice = f"{STANDARD_STRINGS} is always on in this version. {BACKSLASH_ADVICE}"
        problems.append(
            f'The setting {name} of the role "{role.name}" could not be restored: {first_line(error)}. '
            f"{advice}"
        )
    return problems


def _try_execute(session: Session, statement: str) -> psycopg.Error | None:
    """Run a statement in a savepoint, and return the error if the server refuses it."""
    try:
        with session.transaction():
            session.execute(statement.encode())
    except psycopg.errors.OperationalError:
        raise
    except psycopg.Error as error:
        return error
    return None
