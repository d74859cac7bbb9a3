"""Choose the lc_monetary under which a dump is loaded, and report what that cannot get right.

A money value is a whole number of the smallest unit. The session's lc_monetary gives it a text form and a
number of fraction digits, so the value survives a dump only if both sides use the same format.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

from jobs.restore.preflight.locales import INSTALL, ServerLocales
from jobs.runtime.finding import Finding, Forecast, LevelName, PossibleFailure, Unchecked
from jobs.target.settings_plan import SettingsPlan
from jobs.target.text_formats import DOLLARS, MONETARY, TextFormats, computing_settings, uses_money
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.database_settings import DatabaseSettings, from_archive, from_manifest, read_settings
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import format_names, pluralize, quote_identifier

# A recovered database is dumped with C. This key of its section has the source's own value, or "".
SOURCE_KEY = "source_lc_monetary"
# pgbr's session has changed array_nulls, which hides the source of its first value.
CURRENT = """
SELECT name, reset_val, source IN ('user', 'client'), EXISTS (
    SELECT FROM pg_catalog.pg_db_role_setting s JOIN pg_catalog.pg_database d ON d.oid = s.setdatabase,
        pg_catalog.unnest(s.setconfig) AS entry
    WHERE d.datname = pg_catalog.current_database() AND pg_catalog.split_part(entry, '=', 1) = name)
FROM pg_catalog.pg_settings
WHERE name IN ('lc_monetary', 'array_nulls', 'TimeZone', 'default_text_search_config')
"""
NAME = r'(?:"[^"\n]{1,200}")++|\w++'
# pg_dump writes each column, attribute and option of a range on its own line.
COLUMN = re.compile(
    rf'^\s{{1,4}}(?:{NAME}) (?:= )?"?money\b|^CREATE DOMAIN .{{1,300}} AS "?money\b', re.MULTILINE
)
COLUMN_KINDS = ("TABLE", "TYPE", "DOMAIN", "MATERIALIZED VIEW")
CONSTANT = re.compile(r"""'::"?money\b""")
# Comparing money with a money constant does not depend on lc_monetary. A cast or a function may.
CONVERTING_CHECK = re.compile(r'\bCHECK \(.{0,2000}?(?:\)::"?(?:numeric|money|text)|[\w"]\.[\w"]{1,70}\()')
CURRENCY_PATTERN = re.compile(r"to_char\([^\n]{1,200}?'[^'\n]{0,40}L", re.IGNORECASE)
UTC_NAMES = {"UTC", "Etc/UTC", "GMT", "Etc/GMT"}
MISREAD = "Under another format, they are rejected or loaded as other amounts."


class Current(NamedTuple):
    """The value with which the session that checks the target began, and where that may come from."""

    value: str = ""
    from_login: bool = False
    from_database: bool = False


@dataclass
class FormatCheck:
    """The choice of `TextFormats` for one restore.

    - `session` is in the target if the restore writes into it directly.
    - `database` is the manifest's section, and `ctype` the source's LC_CTYPE if it is known.
    - `partial` means that the dump may not define the types of its columns.
    - `may_dump_as_c` means that the dump is yet to be taken, and follows the choice if that is C.
    """

    session: Session
    contents: Contents
    database: Mapping[str, Any]
    ctype: str
    facts: TargetFacts
    flags: RestoreFlags
    settings: SettingsPlan
    via_swap: bool
    partial: bool = False
    may_dump_as_c: bool = False

    def __post_init__(self) -> None:
        self._server = ServerLocales(self.session)
        rows = self.session.execute(CURRENT).fetchall()
        self._current = {name: Current(*values) for name, *values in rows}
        self._own = self._current.get(MONETARY, Current())
        self._recorded = _locale_name(self.database.get(MONETARY))

    def run(self) -> tuple[TextFormats, list[Finding]]:
        written = self._written()
        source = _locale_name(self.database.get(SOURCE_KEY, self._recorded or written))
        loaded = self._loadable(written, source)
        wanted = {"array_nulls": "on"} | ({MONETARY: loaded} if loaded else {})
        wanted |= computing_settings(self.session, self.settings.source, self._entries, self._other_zone())
        formats = TextFormats(wanted, {name: one for name, one in wanted.items() if not self._has(name, one)})
        found = []
        if loaded and SOURCE_KEY in self.database and not source and self._uses_money:
            found.append(self._unknown_source())
        elif loaded and source:
            found += [*self._check_computed(source, loaded), *self._check_result(source)]
        if (loaded and self._recorded) or self._uses_money is False:
            return formats, found
        doubt = self._unavailable(written) if written and not loaded else self._unrecorded(written)
        if self._uses_money:
            return formats, [doubt, *found]
        if self.contents.toc is None:  # Only the start of a script is known, so the job looks afterwards.
            formats = replace(formats, doubt=doubt.text)
        guess = written or self._inferred or _locale_name(self.ctype)
        if not loaded and guess and not self._same_format(guess, self._own.value):
            title = f"If the dump has money values, they may be misread. {doubt.title}"
            found.append(Forecast("warn", title, doubt.detail, doubt.remedy))
        return formats, found

    def _other_zone(self) -> str:
        """Return the source's default time zone if the destination may have another one, and otherwise ""."""
        zone = str(self.database.get("timezone") or "")
        return zone if self.settings.known and not self._has("TimeZone", zone) else ""

    def _written(self) -> str:
        """Return the lc_monetary of the dump, or "" if it is unknown."""
        if self.may_dump_as_c:
            keeps_own = self._computes_with_money and self._has_locale(self._recorded)
            return self._recorded if keeps_own else "C"
        if self._recorded or self._own.from_login:  # The user's choice wins over an inference.
            return self._recorded
        if self.contents.toc is None and not self.database and self.via_swap:
            # A script is read as in the target itself, but a temporary database lacks the target's settings.
            return _database_value(read_settings(self.session, self.facts.name))
        return self._inferred

    @cached_property
    def _inferred(self) -> str:
        """The source database's own setting, which a role or a connection option may have overridden."""
        archived = from_archive(self.contents.toc) if self.contents.toc is not None else None
        return _database_value(archived) or _database_value(from_manifest(self.database))

    def _loadable(self, written: str, source: str) -> str:
        """Return a locale of the target that has the format of `written`, or "" if there is none."""
        if not DOLLARS.fullmatch(written):
            return written if self._has_locale(written) else ""
        return next(one for one in (source, "C") if DOLLARS.fullmatch(one) and self._has_locale(one))

    def _has_locale(self, name: str) -> bool:
        return bool(name) and (name == self._own.value or self._server.has(name))

    def _has(self, name: str, value: str) -> bool:
        """Return whether a new session in the destination is certain to have a setting, or its equivalent."""
        own = self._current.get(name)
        if own is None or (self.via_swap and own.from_database):
            return False
        if {own.value, value} <= UTC_NAMES:
            return True
        return own.value == value or bool(DOLLARS.fullmatch(own.value) and DOLLARS.fullmatch(value))

    def _same_format(self, one: str, other: str) -> bool:
        one, other = ("C" if DOLLARS.fullmatch(name) else name for name in (one, other))
        if one == other:
            return True
        sample = self._server.money_format(one)
        return sample is not None and sample == self._server.money_format(other)

    # What the dump contains ------------------------------------------------------------------------

    def _selected(self, entries: list[Entry]) -> list[Entry]:
        if not (entries and self.flags.selects and self.contents.toc is not None):
            return entries
        flags = replace(self.flags, data_only=False, section=())
        try:  # The mode "new" also selects the types that the tables use.
            selected = restore_scope(self.contents.toc, flags, "new").toc.by_id
        except InvalidFlags:  # Another check reports the pattern.
            return []
        return [entry for entry in entries if entry.dump_id in selected]

    @property
    def _entries(self) -> tuple[Entry, ...]:
        return tuple(self.contents.toc.entries) if self.contents.toc is not None else ()

    @cached_property
    def _uses_money(self) -> bool | None:
        """Whether the restore loads values of the type money, or None if that is unknown."""
        toc, rows = self.contents.toc, self.flags.restores_rows
        if toc is None:
            head = self.contents.plain_head.decode(errors="replace")
            return True if "money" in head and COLUMN.search(head) else None
        for entry in self._selected([one for one in toc.entries if "money" in one.definition]):
            if rows and entry.kind in COLUMN_KINDS and COLUMN.search(entry.definition):
                return True
            if self.flags.restores_definitions and CONSTANT.search(entry.definition):
                return True
        if rows and not self.via_swap and (self.partial or toc.data_only or not toc.entries):
            return None if uses_money(self.session) else False
        return False

    @cached_property
    def _materialized_views(self) -> list[Entry]:
        """The restored materialized views, if their rows may depend on lc_monetary."""
        views = self._selected([entry for entry in self._entries if entry.kind == "MATERIALIZED VIEW"])
        if not (views and self.flags.restores_rows):
            return []
        texts = (entry.definition for entry in self._entries)
        return views if any("money" in one or CURRENCY_PATTERN.search(one) for one in texts) else []

    @cached_property
    def _converting_checks(self) -> list[Entry]:
        """The restored objects with a check constraint that may convert between money and another type."""
        if not self._uses_money:
            return []
        found = [one for one in self._entries if "CHECK" in one.definition]
        return self._selected([one for one in found if CONVERTING_CHECK.search(one.definition)])

    @property
    def _computes_with_money(self) -> bool:
        # Without definitions, the target's own constraints and triggers are unknown.
        return bool(self._materialized_views or self._converting_checks or not self._entries)

    # Findings --------------------------------------------------------------------------------------

    def _unavailable(self, written: str) -> Finding:
        # An upload's value is a guess. Only the start of a script is known, and its text may be data.
        stops = self.database and self._uses_money and self.contents.toc is not None
        level: LevelName = "stop" if stops and not self.flags.accept_errors else "warn"
        return Finding(
            level,
            f"The server lacks the locale {written}, in which the dump's money values were written",
            f"It reads them with lc_monetary {self._own.value}. {MISREAD}",
            f"{INSTALL.format(written)} A migration from the source's direct address does not need it.",
        )

    def _unrecorded(self, written: str) -> Finding:
        used, role = written or self._own.value, f"ALTER ROLE {quote_identifier(self.facts.user)}"
        guess = self._inferred or _locale_name(self.ctype)  # initdb gives both the same value.
        is_likely = not written and guess and not self._same_format(guess, used)
        likely = f" The source probably has {guess}." if is_likely else ""
        return Finding(
            "warn",
            "The dump does not record the lc_monetary with which its money values were written",
            f"They are read with {used}. {MISREAD}{likely}",
            f"If the source has another, run before the restore: {role} SET lc_monetary = "
            f"{_literal(guess if is_likely else '...')}; Afterwards, run: {role} RESET lc_monetary;",
        )

    def _unknown_source(self) -> Finding:
        return Unchecked(
            "warn",
            "The base backup does not record the source's lc_monetary",
            "The money values are exact, but that setting decides their format and their fraction digits.",
            f'Check that the database "{self.facts.name}" has the source\'s value.',
        )

    def _check_computed(self, source: str, loaded: str) -> Iterator[Finding]:
        """Report what the server computes during a load whose lc_monetary is not the source's."""
        if DOLLARS.fullmatch(source) or loaded == source:
            return
        if views := self._materialized_views:
            names = (f"{quote_identifier(one.schema)}.{quote_identifier(one.name)}" for one in views)
            yield Unchecked(
                "warn",
                f"Materialized views are filled with lc_monetary C, and the source has {source}",
                "Where they convert money to or from numbers or text, their rows differ from the source's.",
                f"Afterwards, run REFRESH MATERIALIZED VIEW with the source's lc_monetary for "
                f"{format_names(names)}.",
            )
        if self._converting_checks and self._server.fraction_digits(source) != 2:
            yield PossibleFailure(
                "warn",
                f"Check constraints are tested with lc_monetary C, and the source has {source}",
                "One that converts money to or from a number may reject valid rows.",
                "In that case, use `--section pre-data` first, drop the constraint, and then use "
                "`--mode existing --section data --section post-data`.",
            )

    def _check_result(self, source: str) -> Iterator[Finding]:
        """Report if the restored database will give the same values another format than the source did."""
        if not self._uses_money:
            return
        result = self._own.value
        keeps_own = self.facts.exists and not self.via_swap and self._own.from_database
        if self.settings.applies and not keeps_own:
            copied = _database_value(self.settings.source)
            result = copied if self._has_locale(copied) else result
        if self.via_swap and self.facts.exists:
            result = _database_value(read_settings(self.session, self.facts.name)) or result
        if self._same_format(source, result):
            return
        theirs, ours = (self._server.fraction_digits(name) for name in (source, result))
        detail = "The stored values are exact, but the database writes and reads money in another format."
        if theirs is None:
            detail += " If the fraction digits differ too, amounts appear multiplied by a power of ten."
        elif ours is not None and ours != theirs:
            detail += (
                f" It has {pluralize(ours, 'fraction digit')} instead of {theirs}, so every amount appears "
                f"{10 ** abs(ours - theirs)} times {'smaller' if ours > theirs else 'larger'}."
            )
        lacks = not self._has_locale(source)
        value = "C" if lacks and DOLLARS.fullmatch(source) else source
        yield Finding(
            "warn",
            f'The database "{self.facts.name}" uses lc_monetary {result}, and the source uses {source}',
            detail,
            f"{INSTALL.format(source) + ' ' if lacks and value == source else ''}To use the source's format, "
            f"run: ALTER DATABASE {quote_identifier(self.facts.name)} SET lc_monetary = {_literal(value)};",
        )


def _locale_name(value: object) -> str:
    """Return a locale's name from an untrusted source, or "" if it cannot be one."""
    return value if isinstance(value, str) and value.isprintable() else ""


def _database_value(settings: DatabaseSettings | None) -> str:
    found = settings.settings.get(("", MONETARY)) if settings else None
    return _locale_name(found.values[0]) if found and found.values else ""


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"
