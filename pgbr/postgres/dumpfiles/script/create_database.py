"""The encoding and locale that a script asks for in its CREATE DATABASE statement."""

from __future__ import annotations

import re
from contextlib import suppress
from itertools import islice
from typing import Any

import psycopg

from pgbr.postgres.dumpfiles.archive.database_properties import DatabaseProperties
from pgbr.postgres.dumpfiles.script.errors import ScriptError
from pgbr.postgres.dumpfiles.script.items import Statement
from pgbr.postgres.dumpfiles.script.lexer import statement_words
from pgbr.postgres.dumpfiles.script.scanner import Scanner

_MAX_WORDS = 100
_OPTIONS = frozenset({
    "ENCODING", "LOCALE", "LOCALE_PROVIDER", "LC_COLLATE", "LC_CTYPE", "ICU_LOCALE", "ICU_RULES",
    "BUILTIN_LOCALE", "TEMPLATE", "OWNER", "TABLESPACE",
})  # fmt: skip
_SQL_ASCII = re.compile(rb"SET\s+client_encoding\s*(?:=|TO)\s*'?SQL_ASCII'?\s*", re.IGNORECASE)
# The columns for the locale provider differ between versions.
_ACTUAL = """
SELECT encoding = pg_catalog.pg_char_to_encoding(%s), pg_catalog.getdatabaseencoding(), pg_catalog.to_jsonb(d)
FROM pg_catalog.pg_database d WHERE datname = pg_catalog.current_database()
"""
_PROVIDERS = {"i": "icu", "b": "builtin"}


def script_properties(head: bytes, *, only_stated: bool = False) -> DatabaseProperties | None:
    """Return the encoding and locale that the start of a script asks for, or None if it names neither.

    A dump in SQL_ASCII asks for that encoding even without CREATE DATABASE, because its bytes need not be
    valid in any other. With `only_stated`, that does not count.
    """
    found = None
    with suppress(ScriptError):  # The head can end anywhere. The loader reports real errors.
        for item in Scanner([head], on_stray=lambda _line, _name: None):
            if isinstance(item, Statement):
                if options := database_options(item):
                    return _properties(options) or found
                if _SQL_ASCII.fullmatch(item.text) and not only_stated:
                    found = DatabaseProperties("SQL_ASCII", "libc", "C", "C", "")
    return found


def database_options(item: Statement) -> dict[str, str]:
    """Return the options of a CREATE DATABASE statement by upper-case name, or {} for another statement."""
    if item.text[:6].upper() != b"CREATE":
        return {}
    words = statement_words(item)
    if [word.key for word in islice(words, 2)] != ["CREATE", "DATABASE"]:
        return {}
    rest = (word for word in islice(words, 1, _MAX_WORDS) if word.key != "=")
    options = {}
    for word in rest:
        if word.key in _OPTIONS and (value := next(rest, None)) and value.key != "DEFAULT":
            text = item.text[value.start : value.end].decode("utf-8", "replace")
            quote = text[0]
            options[word.key] = text[1:-1].replace(quote * 2, quote) if quote in "'\"" else text.lower()
    return options


def _properties(options: dict[str, str]) -> DatabaseProperties | None:
    both, provider = options.get("LOCALE", ""), options.get("LOCALE_PROVIDER", "").lower()
    locale = options.get("ICU_LOCALE", options.get("BUILTIN_LOCALE", both))
    found = DatabaseProperties(
        encoding=options.get("ENCODING", ""),
        locale_provider=provider,
        collate=options.get("LC_COLLATE", both),
        ctype=options.get("LC_CTYPE", both),
        locale=locale if provider in _PROVIDERS.values() else "",
        icu_rules=options.get("ICU_RULES", ""),
    )
    return found if any(vars(found).values()) else None


def describe_differences(connection: psycopg.Connection[Any], options: dict[str, str]) -> str:
    """Return a warning if the connected database lacks something that CREATE DATABASE asks for, else ""."""
    differences = []
    if options.get("TEMPLATE", "template0") not in ("template0", "template1"):
        differences.append(f"nothing from the template {options['TEMPLATE']}")
    if wanted := _properties(options):
        same, encoding, row = connection.execute(_ACTUAL, [wanted.encoding], prepare=False).fetchall()[0]
        pairs = {
            "encoding": (encoding, "" if same else wanted.encoding),
            "locale provider": (_PROVIDERS.get(row.get("datlocprovider"), "libc"), wanted.locale_provider),
            "locale": (row.get("datlocale") or row.get("daticulocale"), wanted.locale),
            "LC_COLLATE": (row["datcollate"], wanted.collate),
            "LC_CTYPE": (row["datctype"], wanted.ctype),
            "ICU rules": (row.get("daticurules"), wanted.icu_rules),
        }
        differences += [
            f"{label} {actual or 'none'} instead of {asked}"
            for label, (actual, asked) in pairs.items()
            if asked and _normalize(asked) != _normalize(actual or "")
        ]
    if not differences:
        return ""
    return f"The database differs from the script's CREATE DATABASE. It has {', '.join(differences)}."


def _normalize(name: str) -> str:
    return re.sub(r"[-_]", "", name).lower()
