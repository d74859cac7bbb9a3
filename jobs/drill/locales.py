"""Give a drill's server the locales of the source, and find what cannot be tested without them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import psycopg
from psycopg import sql

from jobs.runtime.interface import JobFailed
from jobs.target import create
from jobs.target.create import DatabaseProperties
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, read_only_transaction
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.servers import locales

PROBE_DATABASE = "pgbr_probe"
LOCALE = r"[a-z]{2,3}_[A-Z]{2}[\w.@-]{0,30}"
# A collation that initdb imported from the source's host has the name of its locale.
IMPORTED_COLLATION = re.compile(rf'(?:COLLATE |"?pg_catalog"?\.)"({LOCALE})"', re.ASCII)
LIBC_COLLATION = re.compile(r"\(provider = libc, (.{1,200})")
LOCALE_LITERAL = re.compile(rf"'({LOCALE})'", re.ASCII)

# Check constraints and partitioned tables that use the database's default collation, whose OID is 100.
LOCALE_DEPENDENT = """
SELECT conname::text FROM pg_catalog.pg_constraint WHERE conbin::text LIKE '%:inputcollid 100 %'
UNION
SELECT n.nspname || '.' || c.relname
FROM pg_catalog.pg_partitioned_table p
JOIN pg_catalog.pg_class c ON c.oid = pg_catalog.pg_partition_root(p.partrelid)
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE p.partstrat = 'r' AND 100 = ANY (p.partcollation::oid[])
"""
# Whether a generated column or a unique index computes its values with that collation.
COMPUTES_WITH_LOCALE = """
SELECT EXISTS (
    SELECT FROM pg_catalog.pg_attrdef d
    JOIN pg_catalog.pg_attribute a ON (a.attrelid, a.attnum) = (d.adrelid, d.adnum)
    WHERE a.attgenerated <> '' AND d.adbin::text LIKE '%:inputcollid 100 %'
) OR EXISTS (SELECT FROM pg_catalog.pg_index WHERE indisunique AND indexprs::text LIKE '%:inputcollid 100 %')
"""
MONEY_TABLES = f"""
WITH RECURSIVE types (oid) AS (
    SELECT 'pg_catalog.money'::pg_catalog.regtype::oid
    UNION SELECT made.oid FROM types JOIN (
        SELECT oid, CASE typbasetype WHEN 0 THEN typelem ELSE typbasetype END FROM pg_catalog.pg_type
        UNION ALL SELECT c.reltype, a.atttypid
        FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_class c ON c.oid = a.attrelid WHERE c.reltype <> 0
    ) AS made (oid, part) ON made.part = types.oid
)
SELECT {name_bytes("n.nspname || '.' || c.relname")}
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND c.reltype IN (SELECT oid FROM types)
"""  # noqa: S608


@dataclass(frozen=True)
class NeededLocales:
    """The locales of a backup's source.

    `monetary` is "" if the backup does not record it. `imported` are the collations of pg_catalog that the
    backup uses, and `defined` the locales of the collations that it creates.
    """

    properties: DatabaseProperties
    monetary: str
    imported: list[str]
    defined: list[str]

    @property
    def names(self) -> list[str]:
        """Return all libc locales, with the most important first."""
        return [self.properties.collate, self.properties.ctype, self.monetary, *self.of_collations]

    @property
    def of_collations(self) -> list[str]:
        return [*map(_imported_locale, self.imported), *self.defined]


@dataclass(frozen=True)
class LocaleEffects:
    """The objects of a restored database that depend on having the source's locale.

    `rejecting` are the check constraints and partitioned tables that may reject valid rows. `computes` is
    whether generated columns or unique indexes may have other values.
    """

    rejecting: frozenset[str] = frozenset()
    computes: bool = False


def source_locales(
    properties: DatabaseProperties, contents: Contents, database: Mapping[str, Any]
) -> NeededLocales:
    """Return the locales that a backup needs. Only the start of plain SQL is searched for collations."""
    texts = [contents.plain_head.decode("latin-1")]
    if contents.toc is not None:
        texts += [entry.definition for entry in contents.toc.entries]
    used: set[str] = set()
    libc_options: list[str] = []
    for text in texts:
        if "COLLATE" in text:
            used.update(IMPORTED_COLLATION.findall(text))
        libc_options += LIBC_COLLATION.findall(text)
    imported = {name for name in used if not name.endswith("-x-icu")}
    defined = set(LOCALE_LITERAL.findall(" ".join(libc_options)))
    return NeededLocales(properties, _recorded_monetary(database), sorted(imported), sorted(defined))


def _recorded_monetary(database: Mapping[str, Any]) -> str:
    """Return the source's lc_monetary from a section of the manifest, or "" if it is not recorded."""
    monetary = database.get("lc_monetary")
    settings = database.get("settings")
    if not monetary and isinstance(settings, dict):
        monetary = settings.get("lc_monetary")
    return monetary if isinstance(monetary, str) else ""


def _imported_locale(collation: str) -> str:
    """Return the locale of an imported collation. initdb adds "de_DE" as a short name for "de_DE.utf8"."""
    language, at, modifier = collation.partition("@")
    return collation if "." in language else f"{language}.utf8{at}{modifier}"


def import_collations(session: Session, names: Iterable[str]) -> None:
    """Add collations to pg_catalog as far as the server has their locales. initdb knows no compiled ones."""
    statement = sql.SQL("CREATE COLLATION IF NOT EXISTS pg_catalog.{} (locale = {})")
    for name in names:
        with suppress(psycopg.errors.InvalidParameterValue):
            session.execute(statement.format(sql.Identifier(name), _imported_locale(name)))


def supported_properties(session: Session, requested: DatabaseProperties) -> tuple[DatabaseProperties, str]:
    """Return the encoding and locale for the drill's database, and a warning or "".

    They are the source database's if the server supports them. Otherwise the C locale is used, with a
    warning.
    """
    try:
        create.create_database(session, PROBE_DATABASE, requested, "")
    except JobFailed:
        icu, name = requested.locale_provider == "icu", requested.locale or requested.collate
        remedy = "" if requested.locale else f" {locales.advice(name)}"
        gap = (
            f"The temporary server lacks the {'ICU ' if icu else ''}locale {name}, so the backup was "
            "restored with the C locale. To test it with its own locale, run the drill with `--at` on a "
            f"server that has it.{remedy}"
        )
        return DatabaseProperties(requested.encoding, collate="C", ctype="C"), gap
    create.drop_database(session, PROBE_DATABASE)
    return requested, ""


def money_gap(needed: str, loaded: str, *, temporary: bool) -> str:
    """Return why the drill may misread money values, or "". `loaded` is the plan's lc_monetary, if any."""
    if not needed:
        return (
            "Values of the type money were not tested, because this backup does not record the source's "
            "lc_monetary. Newer backups do."
        )
    if loaded:
        return ""
    return (
        f"Values of the type money were not tested, because they were dumped with lc_monetary = {needed}, "
        "which the drill server lacks. "
        + (locales.advice(needed) if temporary else "Run the drill without `--at`.")
    )


def find_locale_effects(session: Session) -> LocaleEffects:
    """Return what depends on the default collation in the session's database."""
    with read_only_transaction(session):
        rejecting = frozenset(decode_name(found) for (found,) in session.execute(LOCALE_DEPENDENT))
        return LocaleEffects(rejecting, session.execute(COMPUTES_WITH_LOCALE).fetchone() == (True,))


def find_money_tables(session: Session) -> set[str]:
    """Return the tables of the session's database that hold values of the type money."""
    with read_only_transaction(session):
        return {decode_name(found) for (found,) in session.execute(MONEY_TABLES)}
