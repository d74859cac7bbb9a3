"""Restore pg_cron into a database of any name, and keep its jobs from running in the wrong place.

The scheduler reads jobs only from the database that cron.database_name names, so they cannot run in a
temporary database. They are deactivated before the swap, or in the transaction that loads them.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import psycopg
from psycopg import sql

from jobs.restore.extensions.usage import Extension
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.runtime.steps_left import StepLeft
from jobs.target import create
from jobs.target.lock import TargetLock, find_database_oid, lock_key
from jobs.target.swap import Rename, swap_databases
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.script.superuser import EXTENSION_REFUSED
from pgbr.util.text import format_names, pluralize

PG_CRON = Extension("pg_cron", "cron", "job")
# Besides cron.database_name, pg_cron's installation script accepts only this name, which its tests use.
ACCEPTED_NAME = "contrib_regression"
MARK = "A temporary database of pgbr, which is safe to drop."
BUILT_IN_SCHEMAS = ("", "public", "pg_catalog")
SCHEDULER_STOPS = "pg_cron runs no jobs after the swap until the server is restarted"

IS_MARKED = """
SELECT pg_catalog.shobj_description(oid, 'pg_database') IS NOT DISTINCT FROM %s
FROM pg_catalog.pg_database WHERE datname = %s
"""
IS_INSTALLED = "SELECT FROM pg_catalog.pg_extension WHERE extname = 'pg_cron'"
MAY_LOAD_JOBS = """
SELECT pg_catalog.has_table_privilege('cron.job', 'INSERT')
    AND pg_catalog.has_table_privilege('cron.job', 'UPDATE')
    AND NOT pg_catalog.row_security_active('cron.job')
"""
# A script may have changed the client encoding. The table's OID tells whether --clean has replaced it.
JOBS = """
SELECT pg_catalog.convert_to(COALESCE(pg_catalog.json_agg(j ORDER BY j.jobid), '[]')::text, 'UTF8') FROM (
    SELECT tableoid::bigint AS table, jobid, active, database, nodename, nodeport, username,
        EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = username) AS has_role,
        pg_catalog.current_setting('port')::int AS server_port
    FROM cron.job) j
"""
DEACTIVATE = "UPDATE cron.job SET active = false WHERE jobid = ANY(%s)"
LOCAL_HOSTS = ("", "localhost", "127.0.0.1", "::1")

JOBS_COULD_START = "The dump's pg_cron jobs could start during the restore"
ATOMIC_ADVICE = "Use `--single-transaction` without `--jobs` and `--continue-on-error`, or `--mode replace`."


@dataclass(frozen=True)
class CronPlan:
    """How to restore pg_cron.

    - `create_in`: the extension's schema ("" for the default) if pgbr creates it before the load, else None.
    - `keep_active`: the target is the source of the jobs.
    - `source_name`: the source database's name, or "" if it is unknown.
    - `scheduler_database`: the server's cron.database_name, or "" if it is unknown.
    """

    create_in: str | None
    keep_active: bool
    source_name: str
    scheduler_database: str
    resets_role: bool = False  # After RESET ROLE in a script, the connecting role creates the extension.


def create_extension(lock: TargetLock, name: str, schema: str, role: str, *, optional: bool) -> bool:
    """Create pg_cron in the temporary database `name`, and return whether that was done.

    A refusal raises `JobFailed` unless the extension is `optional`.
    """
    try:
        with _accepted_name(lock, name), lock.open_session(ACCEPTED_NAME) as session, session.transaction():
            if role:
                session.execute(sql.SQL("SET LOCAL ROLE {}").format(sql.Identifier(role)))
            if schema not in BUILT_IN_SCHEMAS:
                session.execute(sql.SQL("CREATE SCHEMA {}").format(sql.Identifier(schema)))
            statement = sql.SQL("CREATE EXTENSION pg_cron SCHEMA {}")
            session.execute(statement.format(sql.Identifier(schema or "pg_catalog")))
            if session.execute(MAY_LOAD_JOBS).fetchone() != (True,):
                raise psycopg.errors.InsufficientPrivilege("the role may not write to cron.job")
    except psycopg.Error as error:
        if error.sqlstate not in {*EXTENSION_REFUSED, psycopg.errors.DuplicateDatabase.sqlstate}:
            raise
        if optional:
            return False
        raise JobFailed(
            f"The extension pg_cron could not be restored: {first_line(error)}. Connect as a superuser, or "
            "use `--skip-superuser-objects` to restore without it."
        ) from None
    return True


@contextmanager
def _accepted_name(lock: TargetLock, name: str) -> Iterator[None]:
    """Give the empty temporary database `name` the name that pg_cron accepts, during the block.

    Jobs take turns. If a worker dies meanwhile, the next job recognizes the database by its comment.
    """
    with lock.open_session() as session:
        session.execute("SELECT pg_catalog.pg_advisory_lock(%s)", [lock_key(ACCEPTED_NAME)])
        if (marked := session.execute(IS_MARKED, [MARK, ACCEPTED_NAME]).fetchone()) == (False,):
            raise psycopg.errors.DuplicateDatabase(f'the database "{ACCEPTED_NAME}" already exists')
        if marked:
            create.drop_database(session, ACCEPTED_NAME)
        oid, comment = find_database_oid(session, name) or 0, sql.SQL("COMMENT ON DATABASE {} IS {}")
        session.execute(comment.format(sql.Identifier(name), MARK))
        swap_databases(session, [Rename(name, ACCEPTED_NAME, oid)], lock.open_session)
        try:
            yield
        finally:
            swap_databases(session, [Rename(ACCEPTED_NAME, name, oid)], lock.open_session)
            session.execute(comment.format(sql.Identifier(name), None))


def is_installed(session: Session) -> bool:
    return session.execute(IS_INSTALLED).fetchone() is not None


def list_jobs(session: Session) -> dict[tuple[int, int], dict[str, Any]]:
    """Return the jobs in the session's database, keyed by the table's OID and the job's id."""
    if not is_installed(session):
        return {}
    (text,) = session.execute(JOBS).fetchone() or (b"[]",)
    return {(job["table"], job["jobid"]): job for job in json.loads(text)}


def settle_jobs(session: Session, plan: CronPlan, target: str, jobs: list[dict[str, Any]]) -> list[str]:
    """Deactivate the restored `jobs` unless the target is their source, and return warnings."""
    warnings: list[str] = []
    if missing := {job["username"] for job in jobs if not job["has_role"]}:
        warnings.append(
            StepLeft(
                f"pg_cron jobs belong to {pluralize(len(missing), 'role')} that the server lacks: "
                f"{format_names(missing)}. pg_cron's scheduler fails on such jobs, even if they are "
                "inactive. Create the roles, or delete these jobs from cron.job."
            )
        )
    active = [job for job in jobs if job["active"]]
    if plan.keep_active or not active:
        return warnings
    session.execute(DEACTIVATE, [[job["jobid"] for job in active]])
    return [*warnings, _describe_inactive(active, plan, target)]


def _describe_inactive(jobs: list[dict[str, Any]], plan: CronPlan, target: str) -> str:
    count = pluralize(len(jobs), "pg_cron job")
    text = f'pgbr deactivated {count}, because "{target}" is not known to have replaced its own source.'
    if plan.scheduler_database not in ("", target):
        text += f' This server runs only the jobs in "{plan.scheduler_database}" (cron.database_name).'
    own = plan.source_name, target
    if others := {_place(job) for job in jobs if not _is_local(job) or job["database"] not in own}:
        text += f" Check the jobs that connect to {format_names(others)}."
    statements = activation_statements(jobs, plan.source_name, target)
    return f'{text} To activate the jobs, run in "{target}": {statements}'


def activation_statements(jobs: list[dict[str, Any]], source: str, target: str) -> str:
    """Return the SQL that activates the jobs, and points those that name their source at the target."""
    groups: dict[str, list[str]] = {}
    for job in jobs:
        changes = "active = true"
        if _is_local(job) and job["nodeport"] != job["server_port"]:
            changes += f", nodeport = {int(job['server_port'])}"
        if _is_local(job) and job["database"] == source != target:
            changes += f", database = {sql.Literal(target).as_string().strip()}"
        groups.setdefault(changes, []).append(str(int(job["jobid"])))
    statement = "UPDATE cron.job SET {} WHERE jobid IN ({});"
    return " ".join(statement.format(changes, ", ".join(ids)) for changes, ids in groups.items())


def _is_local(job: dict[str, Any]) -> bool:
    return bool(job["nodename"] in LOCAL_HOSTS or job["nodename"].startswith("/"))


def _place(job: dict[str, Any]) -> str:
    return f'"{job["database"]}"' + ("" if _is_local(job) else f" on {job['nodename']}:{job['nodeport']}")
