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
                warnings.append(
                    f'A setting or membership of the role "{statement.role}" could not be restored: {reason}.'
                )
                continue
            raise JobFailed(
                f'The role "{statement.role}" could not be created: {reason}. Create it manually, or use '
                "`--missing-roles skip`."
            ) from error
        if statement.downgraded:
            warnings.append(
                f'The role "{statement.role}" was created without some of its attributes (SUPERUSER, '
                "CREATEROLE, CREATEDB, REPLICATION or BYPASSRLS). Have a superuser grant those that it "
                "needs."
            )
    return [
        f'The role "{role}" was created from the source\'s definition.' for role in sorted(missing)
    ] + warnings


def required_roles(contents: Contents, flags: RestoreFlags, mode: str, assumable: frozenset[str]) -> set[str]:
    """Return the roles that must exist for a restore with these options."""
    if contents.toc is None:
        return set()
    owners, named = scope.required_roles(scope.restore_scope(contents.toc, flags, mode, assumable).toc, flags)
    return owners | named
