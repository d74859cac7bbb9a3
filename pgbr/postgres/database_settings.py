"""The settings, grants and attributes of a database itself, which pg_restore does not restore.

They are read from an archive, a manifest or a server, all of which are untrusted. `changes` turns the
difference between two sets of them into statements.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.dumpfiles.archive.sql_tokens import Token, split_statements, tokenize
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.settings import ScriptSetting
from pgbr.util.text import quote_identifier, unquote_identifier

PUBLIC = ""
PRIVILEGES = ("CONNECT", "CREATE", "TEMPORARY")
LIBRARY_LISTS = frozenset({"local_preload_libraries", "session_preload_libraries"})
# The plugins that logical decoding may use. Sessions do not load them, so they need not be installed.
OUTPUT_PLUGINS = "output_plugin_libraries"
# The stored value of these is a list of quoted names. See variable_is_guc_list_quote in dumputils.c,
# whose other entries cannot be set for a database or a role.
IDENTIFIER_LISTS = frozenset({"search_path", "temp_tablespaces"})
QUOTED_LISTS = LIBRARY_LISTS | IDENTIFIER_LISTS | {OUTPUT_PLUGINS}
LIST_ITEM = re.compile(r'"((?:[^"]|"")*+)"|([^,\s]+)')
UNDECODED_BYTE = re.compile("[\0\ud800-\udfff]")
MAX_ENTRY_CHARS = 1 << 20
HIDDEN_VALUE = "<its value>"  # This is no valid SQL, so that a pasted statement cannot set a wrong value.


def _as_bytes(expression: str) -> str:
    """Return SQL for the raw bytes of text in a shared catalog, which may be in any database's encoding."""
    return rf"pg_catalog.replace(({expression})::pg_catalog.text, E'\\', E'\\\\')::pg_catalog.bytea"


# One row for the database, and one for each setting and grant.
SETTINGS_QUERY = f"""
SELECT x.kind, {_as_bytes("CASE x.role WHEN 0 THEN '' ELSE pg_catalog.pg_get_userbyid(x.role) END")},
    {_as_bytes("x.value")}, x.number, pg_catalog.pg_encoding_to_char(d.encoding)::pg_catalog.text
FROM pg_catalog.pg_database d CROSS JOIN LATERAL (
    SELECT 'database', d.datdba, COALESCE(pg_catalog.shobj_description(d.oid, 'pg_database'), ''),
        d.datconnlimit
    UNION ALL SELECT 'template', 0, '', 0 WHERE d.datistemplate
    UNION ALL SELECT 'setting', s.setrole, pg_catalog.unnest(s.setconfig), 0
        FROM pg_catalog.pg_db_role_setting s WHERE s.setdatabase = d.oid
    UNION ALL SELECT 'grant', a.grantee, a.privilege_type || CASE a.grantor WHEN d.datdba THEN ''
            ELSE ' ' || pg_catalog.pg_get_userbyid(a.grantor) END, a.is_grantable::int
        FROM pg_catalog.aclexplode(COALESCE(d.datacl, pg_catalog.acldefault('d', d.datdba))) a
) AS x (kind, role, value, number)
WHERE d.datname = %s
"""  # noqa: S608


class Setting(NamedTuple):
    """A default for the sessions of `role` in one database, or for all its sessions if `role` is ""."""

    role: str
    name: str
    values: tuple[str, ...]

    @property
    def key(self) -> tuple[str, str]:
        return self.role, self.name.lower()

    @property
    def may_be_secret(self) -> bool:
        """Whether it is a custom setting, where applications keep credentials such as pgrst.jwt_secret."""
        return "." in self.name

    @property
    def label(self) -> str:
        return printable(f'{self.name} for "{self.role}"' if self.role else self.name)


Settings = dict[tuple[str, str], Setting]
Grants = dict[tuple[str, str], bool]  # (grantee, privilege): whether the grantee may pass it on


class Change(NamedTuple):
    """A statement, the role that it names or "", the setting that it makes, and the role to run it as."""

    sql: str
    role: str = ""
    setting: Setting | None = None
    grantor: str = ""

    @property
    def shown(self) -> str:
        """The statement without a value that may be a secret, because warnings are stored and sent out."""
        if (one := self.setting) is None or not one.may_be_secret:
            return self.sql
        return self.sql.removesuffix(f"{', '.join(map(_literal, one.values))};") + f"{HIDDEN_VALUE};"


@dataclass(frozen=True)
class DatabaseSettings:
    """What ALTER DATABASE, ALTER ROLE ... IN DATABASE, GRANT and COMMENT have set on one database.

    `grants` includes the default ones. `complete` is false if an archive has statements that were not read.
    `grantors` has the grants that only a role other than the owner has made.
    """

    owner: str
    grants: Grants
    settings: Settings = field(default_factory=dict)
    comment: str = ""
    connection_limit: int = -1
    is_template: bool = False
    complete: bool = True
    grantors: dict[tuple[str, str], str] = field(default_factory=dict)

    @classmethod
    def default(cls, owner: str) -> DatabaseSettings:
        """Return the state of a database that was just created. An `owner` of "" is unknown."""
        grants = {(PUBLIC, "CONNECT"): False, (PUBLIC, "TEMPORARY"): False}
        return cls(owner, grants | {(owner, privilege): False for privilege in PRIVILEGES if owner})

    def add_grant(self, key: tuple[str, str], *, grantable: bool, grantor: str) -> None:
        """Record a grant. The owner's, with "" as the grantor, takes precedence over those of other roles."""
        if not grantor:
            self.grantors.pop(key, None)
        elif key not in self.grants:
            self.grantors[key] = grantor
        self.grants[key] = self.grants.get(key, False) or grantable

    @property
    def has_default_grants(self) -> bool:
        return self.grants == self.default(self.owner).grants

    def owned_by(self, owner: str) -> DatabaseSettings:
        """Return the state after ALTER DATABASE ... OWNER TO, which moves the owner's grants."""
        if not self.owner:
            grants = self.grants | {(owner, privilege): False for privilege in PRIVILEGES}
        else:
            grants = {(owner if r == self.owner else r, p): on for (r, p), on in self.grants.items()}
        return replace(self, owner=owner, grants=grants)


def read_settings(session: Session, name: str) -> DatabaseSettings | None:
    """Return the state of the database `name`, or None if it does not exist. Any database's session works."""
    rows = session.execute(SETTINGS_QUERY, [name]).fetchall()
    try:
        return _from_rows(rows) if rows else None
    except TypeError, ValueError, LookupError, AttributeError:
        raise QueryFailed("The server's response is not valid for PostgreSQL. Check the address.") from None


def _from_rows(rows: list[Any]) -> DatabaseSettings:
    found = DatabaseSettings("", {})
    for kind, raw_role, raw_text, number, encoding in rows:
        role, text = (_decode(raw, encoding) for raw in (raw_role, raw_text))
        if kind == "setting":
            name, _, value = text.partition("=")
            found.settings.update(_stored_settings(role, {name: value}))
        elif kind == "grant":  # There is a row for each grantor.
            privilege, _, grantor = text.partition(" ")
            found.add_grant((role, privilege), grantable=bool(number), grantor=grantor)
        elif kind == "template":
            found = replace(found, is_template=True)
        else:
            found = replace(found, owner=role, comment=text, connection_limit=int(number))
    return found


def _decode(raw: bytes, encoding: str) -> str:
    return raw.decode(PYTHON_CODECS.get(encoding, "utf-8"), "surrogateescape")


def _stored_settings(role: str, stored: object) -> Settings:
    """Convert {name: value}, with the values as pg_db_role_setting stores them."""
    if not isinstance(stored, Mapping):
        return {}
    found = []
    for name, value in stored.items():
        values: tuple[str, ...] = (str(value),)
        if name.lower() in QUOTED_LISTS:
            values = _split_list(name, str(value))
        found.append(_setting(role, name, values))
    return {setting.key: setting for setting in found}


def _split_list(name: str, stored: str) -> tuple[str, ...]:
    fold = str.lower if name.lower() in IDENTIFIER_LISTS else str
    return tuple(fold(bare) or quoted.replace('""', '"') for quoted, bare in LIST_ITEM.findall(stored))


def from_manifest(database: Mapping[str, Any]) -> DatabaseSettings:
    """Return the state in a manifest's "database" section. Older ones have only the database's settings."""
    found = DatabaseSettings.default(str(database.get("owner") or ""))
    found.settings.update(_stored_settings("", database.get("settings")))
    by_role, privileges = database.get("role_settings"), database.get("privileges")
    if isinstance(by_role, Mapping):
        for role, stored in by_role.items():
            found.settings.update(_stored_settings(role, stored))
    if isinstance(privileges, list):
        found.grants.clear()
        for grant in privileges:
            match grant:
                case [str(role), str(privilege), grantable] if privilege in PRIVILEGES:
                    found.grants[role, privilege] = found.grants.get((role, privilege)) or bool(grantable)
    return found


def from_archive(toc: Toc) -> DatabaseSettings | None:
    """Return the state in an archive's table of contents, or None if it does not describe its database."""
    database = next((entry for entry in toc.entries if entry.kind == "DATABASE"), None)
    if database is None:
        return None
    found, room = DatabaseSettings.default(database.owner), MAX_ENTRY_CHARS
    for entry in toc.entries:
        is_attached = entry.kind in ("ACL", "COMMENT") and entry.name.startswith("DATABASE ")
        if not (is_attached or entry.kind == "DATABASE PROPERTIES"):
            continue
        text = _decode(entry.stored_definition, "") if toc.encoding == "SQL_ASCII" else entry.definition
        if (room := room - len(text)) < 0:
            return replace(found, complete=False)
        grantor = ""
        for statement in split_statements(tokenize(text), keep_unterminated=False):
            if [token.keyword for token in statement[1:3]] == ["SESSION", "AUTHORIZATION"]:
                grantor = statement[3].value if statement[3:] else ""
            else:
                found = _after_statement(found, _join_escape_strings(statement), grantor)
    return found


def from_script(written: Iterable[ScriptSetting]) -> Settings:
    """Return the settings that these statements of a script make."""
    settings = {}
    for role, name, listed in written:
        values = []
        for token in _join_escape_strings(list(tokenize(listed))):
            if token.kind != "sign" and token.keyword != "NULL":
                values.append(unquote_identifier(token.value) if token.kind == "word" else token.value)
        setting = _setting(role, name, tuple(values))
        settings[setting.key] = setting
    return settings


def _join_escape_strings(statement: list[Token]) -> list[Token]:
    """Turn each E'...' into one token. pg_dump writes these only to double backslashes."""
    joined: list[Token] = []
    for token in statement:
        if token.kind == "text" and joined and joined[-1].keyword == "E":
            joined[-1] = Token("text", token.value.replace("\\\\", "\\"))
        else:
            joined.append(token)
    return joined


def _after_statement(state: DatabaseSettings, statement: list[Token], grantor: str) -> DatabaseSettings:
    """Apply one statement in the form that pg_dump's dumpDatabase writes."""
    match [token.keyword for token in statement]:
        case ["ALTER", "DATABASE", _, "SET", _, "TO", *_]:
            _add_setting(state, "", statement[4:])
        case ["ALTER", "ROLE", _, "IN", "DATABASE", _, "SET", _, "TO", *_]:
            _add_setting(state, statement[2].value, statement[7:])
        case ["ALTER", "DATABASE", _, "CONNECTION", "LIMIT", _, _] if statement[6].kind == "number":
            return replace(state, connection_limit=int(statement[6].value[:10]))
        case ["ALTER", "DATABASE", _, "IS_TEMPLATE", _, "TRUE"]:
            return replace(state, is_template=True)
        case ["COMMENT", "ON", "DATABASE", _, "IS", _]:
            return replace(state, comment=statement[5].value)
        case ["GRANT", *_, "ON", "DATABASE", _, "TO", _, "WITH", "GRANT", "OPTION"]:
            for key in _named_grants(statement[:-3]):
                state.add_grant(key, grantable=True, grantor=grantor)
        case ["GRANT", *_, "ON", "DATABASE", _, "TO", _]:
            for key in _named_grants(statement):
                state.add_grant(key, grantable=False, grantor=grantor)
        case ["REVOKE", *_, "ON", "DATABASE", _, "FROM", _]:
            for key in _named_grants(statement):
                state.grants.pop(key, None)
        case _:
            return replace(state, complete=False)
    return state


def _named_grants(statement: list[Token]) -> list[tuple[str, str]]:
    """Return the (grantee, privilege) pairs of a GRANT or REVOKE that ends with its grantee."""
    role = PUBLIC if statement[-1].keyword == "PUBLIC" else statement[-1].value
    listed = {token.keyword for token in statement[1:-5]}
    return [(role, privilege) for privilege in PRIVILEGES if listed & {privilege, "ALL"}]


def _add_setting(state: DatabaseSettings, role: str, tokens: list[Token]) -> None:
    values = tuple(token.value for token in tokens[2:] if token.kind == "text")
    name = tokens[0].value
    # A pg_dump that is older than this setting writes its stored value as one string.
    if name.lower() == OUTPUT_PLUGINS and len(values) == 1 and not {",", '"'}.isdisjoint(values[0]):
        values = _split_list(name, values[0])
    setting = _setting(role, name, values)
    state.settings[setting.key] = setting


def _setting(role: str, name: str, values: tuple[str, ...]) -> Setting:
    """Return a setting whose empty list is written as '', which every version accepts.

    That would name a library and make every login fail, so an empty list of libraries is written as NULL.
    """
    if not values and name.lower() not in LIBRARY_LISTS:
        values = ("",)
    return Setting(role, name, values)


def changes(actual: DatabaseSettings, wanted: DatabaseSettings, name: str) -> Iterator[Change]:
    """Yield the statements that take the database `name` from one state to another, except for its owner."""
    database = f"DATABASE {_identifier(name)}"
    yield from reset_changes(
        (one for key, one in actual.settings.items() if key not in wanted.settings), name
    )
    yield from setting_changes(
        (one for key, one in wanted.settings.items() if one.values != _values(actual, key)), name
    )
    # Grants come first, so that a role that has access keeps it throughout.
    added = {key: on for key, on in wanted.grants.items() if actual.grants.get(key) != on}
    yield from grant_changes({key: on for key, on in added.items() if key not in wanted.grantors}, name)
    for key, grantor in wanted.grantors.items():
        if key in added:
            yield from (one._replace(grantor=grantor) for one in grant_changes({key: added[key]}, name))
    yield from revoke_changes(actual.grants.keys() - wanted.grants.keys(), name)
    if wanted.comment != actual.comment:
        yield Change(f"COMMENT ON {database} IS {_literal(wanted.comment)};")
    if wanted.is_template != actual.is_template:
        yield Change(f"ALTER {database} IS_TEMPLATE {str(wanted.is_template).lower()};")
    if wanted.connection_limit != actual.connection_limit:
        yield Change(f"ALTER {database} CONNECTION LIMIT {wanted.connection_limit};")


def setting_changes(settings: Iterable[Setting], name: str) -> Iterator[Change]:
    """Yield the statements that make these settings in the database `name`."""
    for one in settings:
        values = ", ".join(map(_literal, one.values)) or "NULL"
        yield Change(f"{_alter(one.role, name)} SET {_setting_name(one)} TO {values};", one.role, one)


def reset_changes(settings: Iterable[Setting], name: str) -> Iterator[Change]:
    """Yield the statements that remove these settings from the database `name`."""
    for one in settings:
        yield Change(f"{_alter(one.role, name)} RESET {_setting_name(one)};", one.role)


def grant_changes(grants: Grants, name: str) -> Iterator[Change]:
    """Yield the statements that grant these privileges on the database `name`."""
    for role, grantable in sorted({(role, on) for (role, _), on in grants.items()}):
        listed = ", ".join(one for one in PRIVILEGES if grants.get((role, one)) == grantable)
        option = " WITH GRANT OPTION" if grantable else ""
        yield Change(f"GRANT {listed} ON DATABASE {_identifier(name)} TO {_grantee(role)}{option};", role)


def revoke_changes(grants: set[tuple[str, str]], name: str) -> Iterator[Change]:
    """Yield the statements that revoke these privileges on the database `name`."""
    for role in sorted({role for role, _ in grants}):
        listed = ", ".join(one for one in PRIVILEGES if (role, one) in grants)
        yield Change(f"REVOKE {listed} ON DATABASE {_identifier(name)} FROM {_grantee(role)};", role)


def printable(text: str) -> str:
    r"""Return text in which bytes that could not be decoded read \xNN."""
    return UNDECODED_BYTE.sub(lambda found: f"\\x{ord(found[0]) & 0xFF:02x}", text)


def _values(state: DatabaseSettings, key: tuple[str, str]) -> tuple[str, ...] | None:
    return state.settings[key].values if key in state.settings else None


def _alter(role: str, name: str) -> str:
    database = f"DATABASE {_identifier(name)}"
    return f"ALTER ROLE {_identifier(role)} IN {database}" if role else f"ALTER {database}"


def _grantee(role: str) -> str:
    return _identifier(role) if role else "PUBLIC"


def _setting_name(setting: Setting) -> str:
    return ".".join(map(_identifier, setting.name.split(".")))


def _identifier(name: str) -> str:
    return quote_identifier(printable(name))


def _literal(value: str) -> str:
    """Quote a value, whatever standard_conforming_strings is. Undecoded bytes become escapes."""
    escaped = printable(value.replace("\\", "\\\\").replace("'", "''"))
    return f"E'{escaped}'" if "\\" in escaped else f"'{escaped}'"
