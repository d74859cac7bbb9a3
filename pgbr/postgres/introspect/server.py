"""Details of a user's server and database, for the connection test and the backup manifest."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from typing import Any

from psycopg.rows import dict_row

from pgbr.postgres.client.connection.session import Session, read_rows
from pgbr.postgres.client.errors import QueryFailed

# to_jsonb lets one query read columns that only newer versions have (datlocprovider in 15, datlocale in 17).
FACTS_QUERY = """
    SELECT pg_catalog.current_setting('server_version_num')::int AS version_num,
        pg_catalog.current_setting('server_version') AS version,
        d.datname AS dbname, d.oid, pg_catalog.pg_is_in_recovery() AS in_recovery,
        pg_catalog.pg_encoding_to_char(d.encoding) AS encoding, d.datcollate AS collate, d.datctype AS ctype,
        pg_catalog.to_jsonb(d) ->> 'datlocprovider' AS provider,
        COALESCE(pg_catalog.to_jsonb(d) ->> 'datlocale', pg_catalog.to_jsonb(d) ->> 'daticulocale') AS locale,
        pg_catalog.current_setting('lc_monetary') AS lc_monetary,
        COALESCE((SELECT reset_val FROM pg_catalog.pg_settings
            WHERE name = 'TimeZone' AND source NOT IN ('user', 'database user', 'client')), '') AS timezone,
        pg_catalog.pg_get_userbyid(d.datdba) AS owner,
        (SELECT r.rolsuper FROM pg_catalog.pg_roles r WHERE r.rolname = current_user) AS superuser,
        pg_catalog.has_table_privilege('pg_catalog.pg_authid', 'SELECT') AS reads_role_passwords,
        (SELECT s.setconfig FROM pg_catalog.pg_db_role_setting s
            WHERE s.setdatabase = d.oid AND s.setrole = 0) AS settings,
        (SELECT pg_catalog.json_object_agg(e.extname, e.extversion ORDER BY e.extname)
            FROM pg_catalog.pg_extension e) AS extensions,
        (SELECT pg_catalog.json_object_agg(e.extname, n.nspname) FROM pg_catalog.pg_extension e
            JOIN pg_catalog.pg_namespace n ON n.oid = e.extnamespace) AS extension_schemas
    FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database()
"""
MAX_ROLES = 10_000
# Whether the superuser that initdb creates, whose OID is 10, owns a table, function or schema of a dump.
BOOTSTRAP_OWNS = """EXISTS (
    SELECT FROM (
        SELECT tableoid, oid FROM pg_catalog.pg_class
            WHERE relowner = 10 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't'
        UNION ALL SELECT tableoid, oid FROM pg_catalog.pg_proc WHERE proowner = 10
        UNION ALL SELECT tableoid, oid FROM pg_catalog.pg_namespace WHERE nspowner = 10 AND nspname !~ '^pg_'
    ) AS o (class, id)
    WHERE o.id >= 16384 AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_depend e WHERE (e.classid, e.objid, e.deptype) = (o.class, o.id, 'e')))"""
# pg_shdepend lists every owner, grantee and role of a policy, except the roles that initdb creates.
ACCESS_QUERY = f"""
    SELECT pg_catalog.json_build_object(
        'role_settings', (
            SELECT pg_catalog.json_object_agg(pg_catalog.pg_get_userbyid(s.setrole), s.setconfig)
            FROM pg_catalog.pg_db_role_setting s WHERE s.setdatabase = d.oid AND s.setrole <> 0),
        'privileges', CASE WHEN d.datacl IS NOT NULL THEN ARRAY(
            SELECT pg_catalog.json_build_array(
                CASE a.grantee WHEN 0 THEN '' ELSE pg_catalog.pg_get_userbyid(a.grantee) END,
                a.privilege_type, a.is_grantable)
            FROM pg_catalog.aclexplode(d.datacl) a) END,
        'roles', ARRAY(
            SELECT r.rolname FROM pg_catalog.pg_roles r WHERE r.oid = d.datdba OR r.oid IN (
                SELECT p.refobjid FROM pg_catalog.pg_shdepend p
                WHERE p.refclassid = 'pg_catalog.pg_authid'::pg_catalog.regclass
                AND (p.dbid = d.oid OR p.dbid = 0 AND p.classid = d.tableoid AND p.objid = d.oid))
                OR r.oid = 10 AND {BOOTSTRAP_OWNS}
            ORDER BY 1 LIMIT {MAX_ROLES + 1}))
    FROM pg_catalog.pg_database d WHERE d.datname = pg_catalog.current_database()
"""  # noqa: S608
IDENTIFIER_QUERY = "SELECT system_identifier::text FROM pg_catalog.pg_control_system()"
SIZE_QUERY = "SELECT pg_catalog.pg_database_size(pg_catalog.current_database()) AS size"
MAX_JSON_BYTES = 2_000_000
PROVIDERS = {"c": "libc", "i": "icu", "b": "builtin", None: "libc"}


@dataclass(frozen=True)
class ServerFacts:
    """The properties of a server and one of its databases, as seen by the connected role.

    - `version_num`: server_version_num, such as 170011.
    - `version`: server_version, such as "17.11".
    - `size_bytes`: None if the server did not report it within the time limit.
    - `locale`: the ICU or builtin locale, or "" with libc.
    - `database_settings`: the settings made with ALTER DATABASE ... SET.
    - `extensions`: the version of each installed extension.
    - `system_identifier`: assigned by initdb and shared with standbys, or "" if unavailable. Together with
      `oid`, it identifies the database regardless of the address used.
    - `role_settings`: each role's settings made with ALTER ROLE ... IN DATABASE ... SET.
    - `privileges`: the grants on the database as [grantee, privilege, grantable], with "" for PUBLIC. None
      stands for PostgreSQL's default.
    - `roles`: the database's owner and the roles that its objects and grants name. None if they could not be
      read or there are more than `MAX_ROLES`.
    """

    version_num: int
    version: str
    dbname: str
    size_bytes: int | None
    in_recovery: bool
    encoding: str
    collate: str
    ctype: str
    locale_provider: str
    locale: str
    owner: str
    superuser: bool
    reads_role_passwords: bool
    database_settings: dict[str, str]
    extensions: dict[str, str]
    system_identifier: str
    oid: int
    extension_schemas: dict[str, str] = field(default_factory=dict)  # keyed by extension name
    role_settings: dict[str, dict[str, str]] = field(default_factory=dict)
    privileges: list[list[Any]] | None = None
    roles: list[str] | None = None
    lc_monetary: str = ""  # the locale in which pg_dump writes money values
    timezone: str = ""  # the default for its sessions, unless pgbr's role or connection hides that

    @property
    def major(self) -> int:
        return self.version_num // 10000

    def without_settings(self) -> dict[str, Any]:
        """Return the facts as JSON for saving and showing. The settings are empty, as they may be secrets."""
        return asdict(self) | {"database_settings": {}, "role_settings": {}}

    def database_section(self) -> dict[str, Any]:
        """Return what a restore needs to know about the database, as a manifest's "database" section."""
        return {
            "dbname": self.dbname,
            "system_identifier": self.system_identifier,
            "encoding": self.encoding,
            "collate": self.collate,
            "ctype": self.ctype,
            "locale_provider": self.locale_provider,
            "locale": self.locale,
            "lc_monetary": self.lc_monetary,
            "timezone": self.timezone,
            "owner": self.owner,
            "settings": self.database_settings,
            "role_settings": self.role_settings,
            "privileges": self.privileges,
            "roles": self.roles,
            "extensions": self.extensions,
            "extension_schemas": self.extension_schemas,
            "bytes": self.size_bytes,
        }


def inspect_server(conn: Session) -> ServerFacts:
    """Return the properties of the server and the connected database, or raise `QueryFailed`.

    Call `refuse_pooler` first, so that these queries never go through a pooler.
    """
    try:
        rows = read_rows(conn, FACTS_QUERY, row_factory=dict_row)
        if not rows:
            raise QueryFailed(f'The server does not list the database "{conn.info.dbname}".')
        size = _optional_value(conn, SIZE_QUERY)
        row = rows[0] | _access_facts(_optional_value(conn, ACCESS_QUERY))
        facts = _build_facts(row, None if size is None else int(size), system_identifier(conn))
        check_storable(asdict(facts))
    except TypeError, ValueError, LookupError, AttributeError:
        raise QueryFailed("The server's response is not valid for PostgreSQL. Check the address.") from None
    return facts


def check_storable(values: dict[str, Any]) -> None:
    """Raise `QueryFailed` if the values are too large or invalid for a JSON column.

    They come from an untrusted server.
    """
    try:
        text = json.dumps(values, ensure_ascii=False, allow_nan=False)
        fits = len(text.encode()) <= MAX_JSON_BYTES and "\\u0000" not in text
    except TypeError, ValueError:
        fits = False
    if not fits:
        raise QueryFailed("The server's version or settings are too long or are not text. Check the address.")


def system_identifier(conn: Session) -> str:
    """Return the server's system identifier, or "" if it is unavailable, as on some managed servers."""
    return str(_optional_value(conn, IDENTIFIER_QUERY, default=""))


def _optional_value(conn: Session, query: str, default: object = None) -> Any:
    """Return the single value that a query selects, or `default` if it fails or returns no row."""
    try:
        rows = read_rows(conn, query)
    except QueryFailed:
        return default
    return rows[0][0] if rows else default


def _access_facts(found: dict[str, Any] | None) -> dict[str, Any]:
    """Convert the result of `ACCESS_QUERY`, which fails if a role's name is invalid in this encoding."""
    if found is None:
        return {}
    settings = found["role_settings"] or {}
    return {
        "role_settings": {role: _parse_settings(entries) for role, entries in settings.items()},
        "privileges": found["privileges"],
        "roles": found["roles"] if len(found["roles"]) <= MAX_ROLES else None,
    }


def _parse_settings(entries: list[str] | None) -> dict[str, str]:
    return dict(entry.split("=", 1) for entry in entries or ())


def _build_facts(row: dict[str, Any], size: int | None, identifier: str) -> ServerFacts:
    settings = _parse_settings(row.pop("settings"))
    for name, kind in (("version_num", int), ("version", str), ("oid", int)):
        if not isinstance(row[name], kind):
            raise TypeError(name)
    return ServerFacts(
        size_bytes=size,
        system_identifier=identifier,
        locale_provider=PROVIDERS.get(row.pop("provider"), "unknown"),
        locale=row.pop("locale") or "",
        database_settings=settings,
        extensions=row.pop("extensions") or {},
        extension_schemas=row.pop("extension_schemas", None) or {},
        **row,
    )
