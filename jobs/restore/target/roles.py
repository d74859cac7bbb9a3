"""Create the roles that an archive's owners and grants need from the globals saved with it."""

from __future__ import annotations

import psycopg

from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.introspect.target import TargetFacts
from jobs.pgtools.restore import scope
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.restore.roles import role_statements
from jobs.processors.base import JobFailed
from jobs.processors.errors import first_line
from jobs.restore.target.sessions import Session


def create_missing_roles(
    session: Session,
    contents: Contents,
    facts: TargetFacts,
    flags: RestoreFlags,
    mode: str,
    globals_sql: bytes,
) -> list[str]:
    """Create the roles that a restore needs and the target lacks, from the backup's saved globals.

    Return messages about the roles for the job's history. Raises `JobFailed`.
    """
    missing = required_roles(contents, flags, mode, facts.assumable) - facts.roles
    warnings: list[str] = []
    for statement in role_statements(globals_sql, missing, superuser=facts.superuser):
        try:
            session.execute(statement.sql.encode())
        except psycopg.errors.DuplicateObject:
            continue
        except psycopg.errors.OperationalError:
            raise
        except psycopg.Error as error:
            reason = first_line(error)
            if statement.optional:
                warnings.append(f'The role "{statement.role}" lacks a setting or membership: {reason}.')
                continue
            raise JobFailed(
                f'The role "{statement.role}" could not be created from the saved globals: {reason}. Create '
                "it by hand, or restore without owners and privileges."
            ) from error
        if statement.downgraded:
            warnings.append(
                f'The role "{statement.role}" had rights that it was not given here (SUPERUSER, CREATEROLE, '
                "CREATEDB, REPLICATION or BYPASSRLS): let a superuser give those that it needs."
            )
    return [f'The role "{role}" was created from the saved globals.' for role in sorted(missing)] + warnings


def required_roles(contents: Contents, flags: RestoreFlags, mode: str, assumable: frozenset[str]) -> set[str]:
    """Return the roles that must exist for a restore with these options."""
    if contents.toc is None:
        return set()
    owners, named = scope.required_roles(scope.restore_scope(contents.toc, flags, mode, assumable).toc, flags)
    return owners | named
