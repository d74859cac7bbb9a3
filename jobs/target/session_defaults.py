"""Pass settings to the sessions of pg_restore, which has no option for them."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterable, Mapping

import psycopg
from psycopg import sql

from jobs.runtime.errors import first_line
from pgbr.postgres.client.connection.session import Session

# Any role may change its own defaults. They override the role's and the database's, but not the URL's.
SET_DEFAULT = sql.SQL("ALTER ROLE SESSION_USER IN DATABASE {} SET {} = {}")
RESET_DEFAULT = sql.SQL("ALTER ROLE SESSION_USER IN DATABASE {} RESET {}")

log = logging.getLogger(__name__)


def set_defaults(session: Session, database: str, settings: Mapping[str, str]) -> list[str]:
    """Make the settings this role's defaults in a temporary database. Return the names that were set.

    Unlike PGOPTIONS, this works through a pooler. Call it before the first connection to the database, which
    a pooler keeps and reuses.
    """
    applied = []
    for name, value in settings.items():
        try:
            session.execute(SET_DEFAULT.format(sql.Identifier(database), sql.Identifier(name), value))
        except psycopg.errors.OperationalError:
            raise
        except psycopg.Error as error:
            log.info("could not set %s for the restore: %s", name, first_line(error))
        else:
            applied.append(name)
    return applied


def reset_defaults(session: Session, database: str, names: Iterable[str]) -> None:
    """Remove the defaults that `set_defaults` added. Raises `psycopg.Error`."""
    for name in names:
        session.execute(RESET_DEFAULT.format(sql.Identifier(database), sql.Identifier(name)))


def with_options(
    environment: Mapping[str, str], settings: Mapping[str, str], *, force: bool = False
) -> dict[str, str]:
    """Return a tool's environment with the settings in PGOPTIONS. The user's options win unless `force`."""
    if not settings:
        return dict(environment)
    ours, theirs = format_options(settings), environment.get("PGOPTIONS", "")
    return {**environment, "PGOPTIONS": " ".join(filter(None, (theirs, ours) if force else (ours, theirs)))}


def format_options(settings: Mapping[str, str]) -> str:
    """Return settings as libpq's `options`, which the server splits at unescaped white space."""
    return " ".join(f"-c {name}=" + re.sub(r"[\s\\]", r"\\\g<0>", value) for name, value in settings.items())
