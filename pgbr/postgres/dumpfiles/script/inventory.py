"""Read a SQL script without running it and record the tables that it creates, fills and drops.

Statements inside DO blocks and functions are not examined.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import islice

from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import Inventory
from pgbr.postgres.dumpfiles.script.errors import ScriptTruncated
from pgbr.postgres.dumpfiles.script.items import Connect, CopyData, CopyEnd, Statement, Truncated
from pgbr.postgres.dumpfiles.script.lexer import statement_words
from pgbr.postgres.dumpfiles.script.scanner import Scanner
from pgbr.postgres.dumpfiles.script.superuser import superuser_object
from pgbr.postgres.dumpfiles.script.unprivileged import is_unprivileged

MAX_WORDS = 2_000
INSERT_WORDS = 6  # enough for INSERT INTO schema.table; the values can be megabytes long
_RELEVANT = re.compile(
    rb"(?:ALTER\s+DATABASE|COPY|CREATE|DELETE|DROP|INSERT|RESET|SET|TRUNCATE)\b", re.IGNORECASE
)
# Each pattern matches the words in front of the first name.
_CREATE_TABLE = re.compile(r"CREATE (?:UNLOGGED )?TABLE (?:IF NOT EXISTS )?")
_CREATE_EXTENSION = re.compile(r"CREATE EXTENSION (?:IF NOT EXISTS )?")
_CREATE_SCHEMA = re.compile(r"CREATE SCHEMA (?!IF NOT EXISTS |AUTHORIZATION )")
_LOAD = re.compile(r"INSERT INTO |COPY ")
_DROP_TABLE = re.compile(r"DROP TABLE (?:IF EXISTS )?")
_DROP_SCHEMA = re.compile(r"DROP SCHEMA (?:IF EXISTS )?(?=.* CASCADE$)")
_TRUNCATE = re.compile(r"TRUNCATE (?:TABLE )?(?:ONLY )?|DELETE FROM (?:ONLY )?(?!.* WHERE )")
_SET = re.compile(r"(ALTER DATABASE \S+ )?SET (?:SESSION |LOCAL )?(NAMES|\S+(?= = | TO )) (?:= |TO )?")
_RESET = re.compile(r"(ALTER DATABASE \S+ )?RESET (\S+)$")
_PREFIXES = (
    _LOAD,
    _CREATE_TABLE,
    _CREATE_EXTENSION,
    _CREATE_SCHEMA,
    _DROP_SCHEMA,
    _DROP_TABLE,
    _TRUNCATE,
    _SET,
    _RESET,
)
_ROLE = rb"""(?P<role>"(?:[^"]|"")+"|'(?:[^']|'')+'|[^\s"';]+)\s*;?"""
_OWNER_TO = re.compile(rb"ALTER (?P<kind>TABLE|DATABASE) .{1,400}\sOWNER TO " + _ROLE, re.IGNORECASE)
_SET_ROLE = re.compile(rb"SET (?:ROLE|SESSION AUTHORIZATION) " + _ROLE, re.IGNORECASE)
_GRANT_PUBLIC = re.compile(rb"GRANT (?:ALL|CREATE) ON SCHEMA public TO " + _ROLE)
_DEFAULTS = {"SEARCH_PATH": "public", "CLIENT_ENCODING": "UTF8", "STANDARD_CONFORMING_STRINGS": "on"}
# SELECT pg_catalog.setval('public."Users_id_seq"', 966, true);
_SETVAL = re.compile(rb"SELECT pg_catalog\.setval\('(.{1,300})', (-?[0-9]{1,19}), (true|false)\)", re.DOTALL)
_NAME_TOKEN = re.compile(rb'(?:"[^"]*")+|[^".]+|\.')
_FROM_QUERY = re.compile(r" AS (?:\( )?(?:SELECT|VALUES|TABLE|WITH)\b(?!.* WITH NO DATA$)")


def scan_script(chunks: Iterable[bytes], inventory: Inventory) -> None:
    """Record in `inventory` the tables that an SQL script creates, fills and drops.

    The script is not executed. If reading fails or is stopped, `inventory` keeps what was found so far.
    """
    _ScriptReader(chunks, inventory).run()


class _ScriptReader:
    def __init__(self, chunks: Iterable[bytes], inventory: Inventory) -> None:
        self._inventory = inventory
        inventory.complete = inventory.tables_complete = False
        inventory.blank = True
        self._scanner = Scanner(chunks, on_stray=lambda _line, _name: None)
        self._database_defaults = dict(_DEFAULTS)  # They take effect at the next \connect.
        self._session_defaults = dict(_DEFAULTS)
        self._schema = "public"
        self._role = ""
        self._copy_target: RelationKey | None = None

    def run(self) -> None:
        try:
            self._read()
        except ScriptTruncated as error:
            # Other scripts may choose their encoding or string syntax in ways that only a server can follow.
            if self._scanner.in_dump and not self._inventory.truncation:
                self._inventory.truncation = str(error)
            raise

    def _read(self) -> None:
        inventory = self._inventory
        for item in self._scanner:
            cancellation.check_cancelled()
            inventory.blank = inventory.blank and not isinstance(item, Statement)
            if isinstance(item, Statement):
                self._record_access(item.text)
            if isinstance(item, Statement) and _RELEVANT.match(item.text):
                self._statement(item)
            elif isinstance(item, Statement) and (setval := _SETVAL.match(item.text)):
                self._set_sequence(*setval.groups())
            elif isinstance(item, CopyData) and self._copy_target:
                inventory.rows[self._copy_target] = True
            elif isinstance(item, CopyEnd) and self._copy_target:
                inventory.rows.setdefault(self._copy_target, False)
            elif isinstance(item, Truncated) and not inventory.truncation:
                inventory.truncation = f"Line {item.line}, {item.place}: {item.reason}"
            elif isinstance(item, Connect):
                self._session_defaults = dict(self._database_defaults)
                self._change("ALL", "default", for_database=False)
        inventory.complete = inventory.tables_complete = True

    def _record_access(self, text: bytes) -> None:
        """Record the privileges that a statement needs, and the owner that it assigns."""
        inventory = self._inventory
        inventory.unprivileged = inventory.unprivileged and is_unprivileged(text)
        inventory.has_grants |= text[:5].upper() == b"GRANT"
        if reserved := superuser_object(text):
            inventory.superuser_objects[reserved.label] = None
        elif found := _SET_ROLE.fullmatch(text):
            self._role = self._identifier(found["role"])
        elif found := _GRANT_PUBLIC.fullmatch(text):
            inventory.public_creators.add(self._identifier(found["role"]))
        elif found := _OWNER_TO.fullmatch(text):
            if found["kind"].upper() == b"DATABASE":
                inventory.assigns_database = True
            else:
                inventory.owners[self._identifier(found["role"])] += 1

    def _statement(self, item: Statement) -> None:
        limit = INSERT_WORDS if item.text[:1] in b"Ii" else MAX_WORDS
        words = list(islice(statement_words(item), limit))
        shape = " ".join(word.key for word in words)
        for pattern in _PREFIXES:
            prefix = pattern.match(shape)
            if prefix:
                prefix_words = prefix[0].count(" ")
                names = self._names(item.text[word.start : word.end] for word in words[prefix_words:])
                self._record(item, shape, prefix, names)
                return

    def _record(self, item: Statement, shape: str, prefix: re.Match[str], names: list[list[str]]) -> None:
        """Record the effect of a statement that starts with one of `_PREFIXES` and continues with `names`."""
        inventory, command = self._inventory, prefix.re
        if command is _LOAD:
            self._load(self._keys(names)[:1], copy=item.takes_data)
        elif command is _CREATE_TABLE:
            for key in self._keys(names)[:1]:
                inventory.tables.add(key)
                if self._role:
                    inventory.owners[self._role] += 1
                if _FROM_QUERY.search(shape):
                    inventory.rows[key] = True
        elif command is _CREATE_EXTENSION:
            inventory.extensions.update(name[-1] for name in names)
        elif command is _CREATE_SCHEMA:
            inventory.schemas.update(name[-1] for name in names)
        elif command is _DROP_SCHEMA:
            inventory.dropped_schemas.update(name[-1] for name in names)
        elif command is _DROP_TABLE:
            self._drop(self._keys(names))
        elif command is _TRUNCATE:
            for key in self._keys(names):
                inventory.truncated.add(key)
                inventory.rows.pop(key, None)
        elif command is _SET and names:
            alter_database, setting = prefix.groups()
            first_value = names[0][-1]
            self._change(setting, first_value, for_database=bool(alter_database))
        elif command is _RESET:
            alter_database, setting = prefix.groups()
            self._change(setting, "default", for_database=bool(alter_database))

    def _load(self, keys: list[RelationKey], *, copy: bool) -> None:
        self._copy_target = keys[0] if keys and copy else None
        if keys and not copy:
            self._inventory.rows[keys[0]] = True
        # pg_dump creates every table before it loads the first one.
        self._inventory.tables_complete = self._inventory.tables_complete or self._scanner.in_dump

    def _set_sequence(self, name: bytes, value: bytes, is_called: bytes) -> None:
        tokens = _NAME_TOKEN.findall(name.replace(b"''", b"'"))
        for key in self._keys(self._names(tokens)):
            self._inventory.sequences[key] = (int(value), is_called == b"true")

    def _drop(self, keys: list[RelationKey]) -> None:
        for key in keys:
            self._inventory.dropped.add(key)
            self._inventory.tables.discard(key)
            self._inventory.rows.pop(key, None)

    def _change(self, setting: str, value: str, *, for_database: bool) -> None:
        setting = "CLIENT_ENCODING" if setting == "NAMES" else setting
        for name in _DEFAULTS:
            if setting not in (name, "ALL"):
                continue
            if for_database:
                self._database_defaults[name] = _DEFAULTS[name] if value == "default" else value
            else:
                self._set(name, self._session_defaults[name] if value == "default" else value)

    def _set(self, setting: str, value: str) -> None:
        if setting == "SEARCH_PATH":
            self._schema = "public" if value == "$user" else value
        elif setting == "CLIENT_ENCODING":
            self._scanner.encoding = value.upper()
        elif setting == "STANDARD_CONFORMING_STRINGS":
            self._scanner.standard_strings = value.lower() != "off"

    def _keys(self, names: list[list[str]]) -> list[RelationKey]:
        return [(name[-2] if len(name) > 1 else self._schema, name[-1]) for name in names]

    def _names(self, tokens: Iterable[bytes]) -> list[list[str]]:
        """Parse the qualified names at the start of SQL tokens: `a.b, "C"` gives [["a", "b"], ["C"]]."""
        names: list[list[str]] = []
        separator = b","
        for position, token in enumerate(tokens):
            if position % 2:
                separator = token
            elif separator == b",":
                names.append([self._identifier(token)])
            elif separator == b".":
                names[-1].append(self._identifier(token))
            else:
                break
        return names

    def _identifier(self, token: bytes) -> str:
        quote = token[:1]
        raw = token[1:-1].replace(quote * 2, quote) if quote in b"\"'" else token.lower()
        return raw.decode(PYTHON_CODECS.get(self._scanner.encoding, "utf-8"), "backslashreplace")
