"""Suggest an unused name for a new database on a server."""

from __future__ import annotations

import re
from collections.abc import Collection
from contextlib import ExitStack
from datetime import datetime
from itertools import count

import psycopg
from django.contrib.auth.models import User

from jobs.models import Database
from jobs.pgtools.errors import QueryFailed
from jobs.pgtools.hints import login_message
from jobs.pgtools.mask import mask
from jobs.processors.at_target.names import LONGEST
from jobs.restoring.checking import entered
from jobs.targets import conninfo_for, parse
from jobs.waiting import LOGIN_SECONDS, awaited, scratch_folder

# Characters that would need quoting in a shell or in SQL.
AWKWARD = re.compile(r"[^a-z0-9_]+")
NAMES = "SELECT datname::text FROM pg_catalog.pg_database"


def dated(base: str, moment: datetime) -> str:
    """Return a name such as "shop_2026_01_02", truncated to PostgreSQL's limit.

    `moment` should be in the user's time zone.
    """
    plain = AWKWARD.sub("_", base.lower()).strip("_") or "restored"
    suffix = f"_{moment:%Y_%m_%d}"
    return plain[: LONGEST - len(suffix)] + suffix


def free(wished: str, taken: Collection[str]) -> str:
    """Return `wished`, or a numbered variant such as "shop_2026_01_02_2" if it is taken."""
    if wished not in taken:
        return wished
    endings = (f"_{number}" for number in count(2))
    return next(name for end in endings if (name := wished[: LONGEST - len(end)] + end) not in taken)


def names_at(end: Database | str, *, by: User) -> set[str]:
    """Return the names of all databases on a server, taking up to a minute.

    `end` is a registered database on that server, or a URL. Raises `PgToolsError`, `ServiceError` or
    `CannotDecrypt`.
    """
    conninfo = conninfo_for(end) if isinstance(end, Database) else parse(end, owner=by)
    conninfo = conninfo.impatient(LOGIN_SECONDS)
    with awaited(by, "Looking for a free name"), ExitStack() as stack:
        folder = stack.enter_context(scratch_folder("names"))
        outside, inside = entered(conninfo, conninfo.dbname, folder, stack)
        session = outside or inside
        assert session is not None  # noqa: S101  # `entered` returns at least one session.
        try:
            return {name for (name,) in session.execute(NAMES).fetchall()}
        except psycopg.Error as error:
            reason = login_message(mask(str(error), conninfo.secrets))
        raise QueryFailed(f"{conninfo.host_label} did not list its databases: {reason}")
