"""Termination of pgbr's own sessions on a server, identified by application_name."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

import psycopg

NAMED = """
SELECT pid FROM pg_catalog.pg_stat_activity
WHERE application_name = %(name)s AND usename = current_user
  AND pid <> pg_catalog.pg_backend_pid() AND pid <> ALL (%(spare)s)
  AND (%(about)s = '' OR state = 'active' AND pg_catalog.strpos(query, %(about)s) > 0)
"""
END = """
SELECT pg_catalog.pg_terminate_backend(pid) FROM pg_catalog.pg_stat_activity
WHERE application_name = %s AND pid = ANY (%s)
"""


def end_sessions(
    conn: psycopg.Connection[Any],
    application_name: str,
    confirm: Callable[[], None],
    *,
    spare: Collection[int] = (),
    about: str = "",
) -> int:
    """Terminate this role's other sessions with `application_name`, and return their number.

    These are left behind by the tools of a killed worker. Every claim of a job uses the same name. The
    sessions are therefore listed first, then `confirm` raises unless the caller still owns the job, and only
    the listed ones are terminated. None of them can belong to a later claim.

    `spare` lists the pids of the caller's own sessions. If `about` is set, only sessions whose active query
    contains that text are terminated.
    """
    wanted = {"name": application_name, "spare": list(spare), "about": about}
    if pids := [row[0] for row in conn.execute(NAMED, wanted)]:
        confirm()
        conn.execute(END, [application_name, pids])
    return len(pids)
