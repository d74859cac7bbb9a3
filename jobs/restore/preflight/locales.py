"""Pre-flight checks of the locales that a dump needs: the database's and its collations'."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cached_property

import psycopg

from jobs.restore.replaced_locale import replacement_properties
from jobs.runtime.finding import Finding, Forecast, LevelName, Unchecked
from jobs.target.create import (
    BUILTIN_SINCE,
    LOCALE_EFFECT,
    PROVIDER_SINCE,
    DatabaseProperties,
    normalize_locale,
    properties_of,
)
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import format_names, pluralize

ALWAYS_THERE = ("", "C", "POSIX")
UNICODE_FAST_SINCE = 18
MAX_PROBES = 1000  # A dump is untrusted, and each locale costs a query.
FIRST_USER_OID = 16384
# pg_collation lists the locales that existed at initdb. Setting lc_monetary asks the operating system now.
USE_LOCALE = "SELECT pg_catalog.set_config('lc_monetary', %s, true)"
MONEY_FORMAT = "SELECT '-1234567'::pg_catalog.numeric::pg_catalog.money::pg_catalog.text"
FRACTION_DIGITS = "SELECT pg_catalog.scale('0'::pg_catalog.money::pg_catalog.numeric)"
ICU_LANGUAGES = """
SELECT DISTINCT pg_catalog.split_part(collname, '-', 1) FROM pg_catalog.pg_collation
WHERE collprovider = 'i' AND collnamespace = 'pg_catalog'::pg_catalog.regnamespace
"""
COLLATIONS = """
SELECT collname::text, oid::bigint, CASE collprovider WHEN 'c' THEN collcollate::text ELSE '' END
FROM pg_catalog.pg_collation
WHERE collnamespace = 'pg_catalog'::pg_catalog.regnamespace AND collname::text = ANY(%s)
"""
COLLATE = re.compile(r'COLLATE "?pg_catalog"?\."?([\w.@-]{1,63})')
CREATE_COLLATION = re.compile(r"^CREATE COLLATION [^\n]{1,300}? \((provider = [^\n]{1,500})", re.MULTILINE)
COLLATION_OPTION = re.compile(r"(provider|locale|lc_collate|lc_ctype) = '?([\w.@=; -]*)")
INSTALL = "Install {} on the database server (on Debian, with locale-gen), and restart PostgreSQL."
# Such as "English_United States.1252" and "en-US". The names of other systems start like "en_US".
WINDOWS_LOCALE = re.compile(r"[A-Z][a-z]{2,}.*_|[a-z]{2,3}-[A-Z]")
USE_EMPTY = "restore into it with `--mode empty --single-transaction`"


@dataclass
class ServerLocales:
    """The locales of the server behind `session`."""

    session: Session

    def has(self, locale: str) -> bool:
        """Return whether the server's operating system has a libc locale."""
        return locale in ALWAYS_THERE or self._under(locale, "SELECT 1") is not None

    def money_format(self, locale: str) -> object:
        """Return a sample amount in a locale's format, or None if the server lacks the locale."""
        return self._under(locale, MONEY_FORMAT)

    def fraction_digits(self, locale: str) -> int | None:
        """Return the number of fraction digits that money has in a locale, or None if that is unknown."""
        row = self._under(locale, FRACTION_DIGITS)
        return row[0] if isinstance(row, tuple) and row[0] in range(11) else None

    @cached_property
    def icu_languages(self) -> set[str]:
        """The languages that the server's ICU library knows. There are none without ICU."""
        return {language for (language,) in self.session.execute(ICU_LANGUAGES).fetchall()}

    def lacks(self, wanted: DatabaseProperties) -> str:
        """Describe what the server lacks for a database or collation, or return ""."""
        provider, major = wanted.locale_provider, self.session.info.server_version // 10000
        if provider == "icu" and not self.icu_languages:
            return "ICU"
        since = UNICODE_FAST_SINCE if wanted.locale == "PG_UNICODE_FAST" else BUILTIN_SINCE
        if provider == "builtin" and major < since:
            return f"the builtin locale {wanted.locale}"
        missing = [name for name in dict.fromkeys((wanted.collate, wanted.ctype)) if not self.has(name)]
        return f"the locale {format_names(missing)}" if missing else ""

    def _under(self, locale: str, query: str) -> object:
        try:
            with self.session.transaction():
                self.session.execute(USE_LOCALE, [locale])
                return self.session.execute(query.encode()).fetchone()
        except psycopg.errors.UntranslatableCharacter:  # The database's encoding lacks the currency symbol.
            return locale
        except psycopg.DataError:
            return None


def check_locales(
    session: Session,
    contents: Contents,
    wanted: DatabaseProperties,
    facts: TargetFacts,
    flags: RestoreFlags,
    *,
    via_swap: bool,
    mode: str = "new",
) -> Iterator[Finding]:
    """Check the locales that a restore needs against the target server.

    `session` is in the target if the restore writes into it directly. `wanted` is the source's locale, which
    a swap gives to its database in every mode but "empty".
    """
    server = ServerLocales(session)
    if via_swap and mode != "empty":
        yield from _check_new_database(server, wanted, facts)
    elif facts.empty:
        yield from _compare_database(session, wanted, facts)
    # Only the start of a script is known, and its text may be data.
    level: LevelName = "warn" if flags.accept_errors or contents.toc is None else "stop"
    if flags.restores_definitions:
        text = "\n".join(_definitions(contents, flags))
        yield from _check_created_collations(server, text, level)
        yield from _check_system_collations(server, text, level, via_swap=via_swap)


def _definitions(contents: Contents, flags: RestoreFlags) -> list[str]:
    """Return the definitions of the selected objects that may name a collation."""
    if (toc := contents.toc) is None:
        return [contents.plain_head.decode(errors="replace")]

    def is_relevant(entry: Entry) -> bool:
        return "COLLAT" in entry.definition and entry.kind not in (
            "FUNCTION",
            "PROCEDURE",
            "COMMENT",
            "DATABASE",
        )

    found = list(filter(is_relevant, toc.entries))
    if not (found and flags.selects):
        return [entry.definition for entry in found]
    try:  # The mode "new" also selects the types that the tables use.
        selected = restore_scope(toc, replace(flags, data_only=False, section=()), "new").toc.by_id
    except InvalidFlags:  # Another check reports the pattern.
        return []
    return [entry.definition for entry in found if entry.dump_id in selected]


def _check_new_database(
    server: ServerLocales, wanted: DatabaseProperties, facts: TargetFacts
) -> Iterator[Finding]:
    is_icu = wanted.locale_provider == "icu"
    lacking = "ICU for databases" if is_icu and facts.major < PROVIDER_SINCE else server.lacks(wanted)
    if not lacking:
        yield from _check_icu_language(server, wanted)
        return
    title = f"The server lacks {lacking}, which the source database uses"
    install = _how_to_get(server, wanted)
    if wanted.required:
        remedy = f"{install} Or create an empty database with another locale, and {USE_EMPTY}."
        yield Finding("stop", title, "The restored database cannot be created without it.", remedy)
    else:
        yield Forecast("warn", title, "The database gets the server's default locale instead.", install)


def _how_to_get(server: ServerLocales, wanted: DatabaseProperties) -> str:
    """Return the advice for a server that lacks the locale or the provider of a database or collation."""
    missing = [name for name in (wanted.collate, wanted.ctype) if not server.has(name)]
    if any(map(WINDOWS_LOCALE.match, missing)):
        return "Only Windows has this locale, so restore to a server on Windows."
    return INSTALL.format("it") if missing else "Restore to a server that has it."


def _check_icu_language(server: ServerLocales, wanted: DatabaseProperties) -> Iterator[Finding]:
    language = re.split(r"[-_@.]", wanted.locale)[0].lower()
    if wanted.locale_provider == "icu" and language not in {*server.icu_languages, "", "root"}:
        yield Unchecked(
            "warn",
            f"The server's ICU library does not list the locale {wanted.locale}",
            "The server either refuses it or sorts text by language-neutral rules.",
            "Restore to a server with the same ICU version as the source.",
        )


def _compare_database(session: Session, wanted: DatabaseProperties, facts: TargetFacts) -> Iterator[Finding]:
    """Warn if a database that was created beforehand has another locale than the source."""
    if not wanted.collate or not facts.exists:
        return
    target = properties_of(session, facts.name)
    own = [target.locale] if target.locale else [target.collate, target.ctype]
    source = [wanted.locale] if wanted.locale else [wanted.collate, wanted.ctype]
    if set(map(normalize_locale, own)) != set(map(normalize_locale, source)):
        yield Finding(
            "warn",
            f'The database "{facts.name}" has the locale {format_names(set(own))}, and the source has '
            f"{format_names(set(source))}",
            "The sort order and the results of upper() and lower() may differ, also in generated columns, "
            "indexes and constraints.",
            "To avoid that, restore into a database with the source's locale.",
        )


def check_replaced_locale(
    session: Session, name: str, wanted: DatabaseProperties, script_head: bytes | None
) -> Iterator[Finding]:
    """Warn if replacing a database changes its encoding or locale. `script_head` is that of an upload."""
    own = properties_of(session, name)
    if script_head is not None:
        # Only the job has the time to read the whole text.
        wanted = replacement_properties(script_head, own, fits=lambda *_: True)
        otherwise = replacement_properties(script_head, own, fits=lambda *_: False)
        if otherwise != wanted:
            yield Forecast(
                "warn",
                f'The database "{name}" keeps the encoding {own.encoding} only if the file\'s text fits it',
                f"Otherwise it gets {otherwise.encoding}, and possibly another locale.",
            )
    if changes := wanted.changes_from(own):
        remedy = f"To avoid that, create an empty database like this one, and {USE_EMPTY}."
        yield Forecast("warn", f'The database "{name}" will have {changes}', LOCALE_EFFECT, remedy)


def _check_created_collations(server: ServerLocales, text: str, level: LevelName) -> Iterator[Finding]:
    lacking: dict[str, str] = {}
    for options in list(dict.fromkeys(CREATE_COLLATION.findall(text)))[:MAX_PROBES]:
        given: dict[str, str] = dict(COLLATION_OPTION.findall(options.partition(", rules = ")[0]))
        provider, locale = given.get("provider", ""), given.get("locale", "")
        wanted = DatabaseProperties(locale_provider=provider, locale=locale)
        if provider == "libc":
            wanted = replace(
                wanted, collate=given.get("lc_collate", locale), ctype=given.get("lc_ctype", locale)
            )
        if missing := server.lacks(wanted):
            lacking[missing] = _how_to_get(server, wanted)
        else:
            yield from _check_icu_language(server, wanted)
    for missing, remedy in sorted(lacking.items()):
        if level == "stop":  # Only an archive is stopped, and its tables can be selected.
            remedy += " Or select only the tables that do not use it (`--table`)."
        yield Finding(level, f"The server lacks {missing}, which a collation in the dump uses", remedy=remedy)


def _check_system_collations(
    server: ServerLocales, text: str, level: LevelName, *, via_swap: bool
) -> Iterator[Finding]:
    """Check the collations of pg_catalog that the dump names. Each database has its own list of them."""
    named = sorted(set(COLLATE.findall(text)) - {*ALWAYS_THERE, "default"})[:MAX_PROBES]
    if not named:
        return
    usable: dict[str, int] = {}
    for name, oid, locale in server.session.execute(COLLATIONS, [named]).fetchall():
        if server.has(locale or ""):
            usable[name] = oid
    missing = set(named) - usable.keys()
    # One that was imported after initdb is probably not in template0, from which a swap creates its database.
    doubtful = {name for name, oid in usable.items() if via_swap and oid >= FIRST_USER_OID}
    if missing:
        verb, lacking = "lacks", missing
    elif doubtful:
        verb, lacking = "may lack", doubtful
        level = "warn"
    else:
        return
    run = "have a PostgreSQL superuser run SELECT pg_import_system_collations('pg_catalog');"
    then = f"create an empty database, {run} in it, and {USE_EMPTY}" if via_swap else f"{run} in the target"
    yield Finding(
        level,
        f"The target {verb} {pluralize(len(lacking), 'collation')}: {format_names(lacking)}",
        "Columns, indexes or views in the dump use them.",
        f"{INSTALL.format('their locales')} Then {then}. Names that end in -x-icu need a server with ICU.",
    )
