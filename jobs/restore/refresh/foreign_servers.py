"""Keep a refresh's target pointed at its own foreign servers, because the source's lead to production."""

from __future__ import annotations

import re
from collections.abc import Iterator

from psycopg import sql

from jobs.restore.refresh.trigger_code import normalize
from jobs.runtime.steps_left import StepLeft
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names

OPTIONS = """
SELECT srvname::text, (SELECT json_object_agg(option_name, option_value) FROM pg_options_to_table(srvoptions))
FROM pg_foreign_server
"""
ALTERED = re.compile(r"\balter\s+server\s+(\S+)\s+options\b")
USER_MAPPINGS = "SELECT usename::text, srvname::text FROM pg_user_mappings"


def keep_options(old: Session, new: Session, script: str) -> None:
    """Give each server of the loaded database the options that its namesake has in the target.

    A server is skipped if the refresh's `script` alters its options.
    """
    own = dict(old.execute(OPTIONS).fetchall())
    altered = ALTERED.findall(normalize(script))
    for name, loaded in new.execute(OPTIONS).fetchall():
        if own.get(name, loaded) == loaded or name.lower() in altered:
            continue
        kept = own[name] or {}
        actions = []
        for option in {*kept, *(loaded or ())}:
            if option not in kept:
                actions.append(sql.SQL("DROP {}").format(sql.Identifier(option)))
            else:
                verb = sql.SQL("SET" if option in (loaded or ()) else "ADD")
                actions.append(sql.SQL("{} {} {}").format(verb, sql.Identifier(option), kept[option]))
        alter = sql.SQL("ALTER SERVER {} OPTIONS ({})")
        new.execute(alter.format(sql.Identifier(name), sql.SQL(", ").join(actions)))


def lost_mappings(old: Session, new: Session) -> Iterator[StepLeft]:
    if lost := set(old.execute(USER_MAPPINGS)) - set(new.execute(USER_MAPPINGS)):
        names = format_names(f"{role} on {server}" for role, server in lost)
        yield StepLeft(f"The target has lost its user mappings for {names}. Create them in the refresh SQL.")
