"""The settings under which a dump's text is read as the values that pg_dump wrote.

pg_dump makes dates, intervals, floats, strings and XML independent of the target's settings. It leaves two
open: lc_monetary, under which "19,99" is 19.99 or 1999.00, and array_nulls, without which a NULL in an array
becomes the text "NULL". The server also computes materialized views, generated columns and indexes again,
which can depend on the time zone and on the text search configuration.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

import psycopg

from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.database_settings import DatabaseSettings
from pgbr.postgres.dumpfiles.archive.entry import Entry

MONETARY = "lc_monetary"
# These all write 1234.56 as $1,234.56, so a server that lacks one of them can use another.
DOLLARS = re.compile(r"(?:C|POSIX|en_(?:US|CA|AU|NZ))(?:\..*)?")
# Every type that contains money is built from one of these. 790 and 791 are money and its array.
USES_MONEY = """
SELECT FROM (
    SELECT atttypid FROM pg_catalog.pg_attribute
    UNION ALL SELECT typbasetype FROM pg_catalog.pg_type
    UNION ALL SELECT rngsubtype FROM pg_catalog.pg_range
) AS used (type) WHERE type OPERATOR(pg_catalog.=) ANY ('{790,791}'::pg_catalog.oid[]) LIMIT 1
"""
# A session cannot start with a value that the server lacks, or with a configuration that the dump creates.
COMPUTING_SETTINGS = {
    "TimeZone": "SELECT FROM pg_catalog.pg_timezone_names WHERE name ILIKE %s",
    "default_text_search_config": """
        SELECT FROM pg_catalog.pg_ts_config
        WHERE oid < 16384 AND %s IN (cfgname::text, 'pg_catalog.' || cfgname)""",
}


@dataclass(frozen=True)
class TextFormats:
    """The settings for the sessions that load one dump.

    - `settings` has lc_monetary only if the dump's value is known and the target has it.
    - `unmet` are those of them that a new session in the destination may not have by itself.
    - `doubt` is a warning to give if a script turns out to use money.
    """

    settings: Mapping[str, str] = field(default_factory=dict)
    unmet: Mapping[str, str] = field(default_factory=dict)
    doubt: str = ""

    @property
    def monetary(self) -> str:
        return self.settings.get(MONETARY, "")

    def warnings_after_script(self, session: Session) -> list[str]:
        with suppress(psycopg.Error):  # The script may have left the session unusable.
            if not (self.doubt and uses_money(session)):
                return []
        return [self.doubt]


def computing_settings(
    session: Session,
    source: DatabaseSettings,
    entries: Iterable[Entry],
    default_zone: str,
) -> dict[str, str]:
    """Return the source database's settings that computed values can depend on, if the server has them."""
    found = {}
    for name, query in COMPUTING_SETTINGS.items():
        setting = source.settings.get(("", name.lower()))
        value = default_zone if name == "TimeZone" else ""
        if setting and setting.values:
            value = setting.values[0]
        if value and session.execute(query, [value]).rowcount:
            found[name] = value
    # An application's own setting may be a secret, so it is passed on only if a view reads it.
    views = " ".join(entry.definition.lower() for entry in entries if entry.kind.endswith("VIEW"))
    for (role, name), setting in source.settings.items():
        if not role and "." in name and setting.values and f"current_setting('{name}'" in views:
            found[name] = setting.values[0]
    return found


def uses_money(session: Session) -> bool:
    """Return whether a column or a type in the session's database contains money."""
    return bool(session.execute(USES_MONEY).rowcount)


def set_for_session(session: Session, settings: Mapping[str, str]) -> None:
    for setting in settings.items():
        session.execute("SELECT pg_catalog.set_config(%s, %s, false)", setting)
