"""The entry point of `pgbr doctor`, which runs all checks in order."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator
from itertools import chain

from django.db import connection
from django.db.utils import Error

from dashboard.health.current import find_problems
from dashboard.health.doctor import (
    bugs,
    connectivity,
    host,
    instance,
    keys,
    leftovers,
    mail,
    pitr_servers,
    schedules,
    sso,
    standby_dumps,
    workers,
)
from dashboard.health.doctor.finding import failed, finding_of, ok
from dashboard.health.problem_kinds import Severity
from dashboard.health.problems import Scope
from jobs.runtime.finding import Finding, Level
from pgbr import __version__

log = logging.getLogger(__name__)


def run_checks() -> Iterator[Finding]:
    """Run all of doctor's health checks, and yield each finding as soon as it is available.

    If the metadata database fails its check, the checks that depend on it are skipped.
    """
    yield ok("version", f"pgbr {__version__}")
    tools = host.find_toolsets()
    yield from _run_check("machine", lambda: host.check_machine(tools))
    yield from _run_check("configuration", instance.check_configuration)
    yield from _run_check(mail.SUBJECT, mail.check_email)
    findings = list(_run_check("database", instance.check_database))
    yield from findings
    if any(finding.level is Level.FAILED for finding in findings):
        return
    yield from _run_check(host.FIXES_SUBJECT, lambda: host.check_security_fixes(tools))
    yield from _run_check(bugs.SUBJECT, lambda: bugs.check_programs(tools))
    yield from _run_check("keys", keys.check_keys)
    yield from _run_check("workers", workers.check_workers)
    yield from _run_check("deletions", leftovers.check_leftovers)
    yield from _run_check("SSH client", connectivity.check_ssh_client)
    tested = chain(
        _run_check("storages", connectivity.check_storages),
        _run_check("databases", lambda: connectivity.check_servers(tools)),
    )
    reported = set()
    for finding in tested:
        if finding.level is not Level.OK:
            reported.add(finding.title)
        yield finding
    yield from (one for one in _run_check("problems", check_problems) if one.title not in reported)
    yield from _run_check("point-in-time recovery", pitr_servers.check_pitr)
    yield from _run_check(bugs.SUBJECT, bugs.check_pitr_sources)
    yield from _run_check(standby_dumps.SUBJECT, standby_dumps.check_history)
    yield from _run_check("schedules", schedules.check_schedules)
    yield from _run_check(sso.SUBJECT, sso.check_sso)


def check_problems() -> Iterator[Finding]:
    """Yield the current problems, except hints and those that a dedicated check covers."""
    for problem in find_problems(Scope()):
        if problem.kind.check and problem.kind.level is not Severity.NOTE:
            yield finding_of(problem)


def _run_check(subject: str, check: Callable[[], Iterable[Finding]]) -> Iterator[Finding]:
    """Run one check. Report an exception as a failed finding, so that the other checks still run."""
    try:
        yield from check()
    except Error as error:
        connection.close()
        remedy = "Check the metadata database's server, and run doctor again."
        yield failed(subject, f"Metadata database error: {' '.join(str(error).split())}", remedy)
    except OSError as error:
        remedy = "Check disk space, permissions and the open file limit, and run doctor again."
        yield failed(subject, f"Operating system error: {error}", remedy)
    except Exception as error:
        log.exception("The %s check raised an exception", subject)
        remedy = "Run doctor again. If the error persists, report it as a bug in pgbr."
        yield failed(subject, f"Unexpected error: {type(error).__name__}: {error}", remedy)
