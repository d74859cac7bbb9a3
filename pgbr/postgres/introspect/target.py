"""Read-only inspection of a restore's target server and database."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, LiteralString

from psycopg.rows import dict_row

from pgbr.postgres.client.connection.session import Session, read_rows
from pgbr.postgres.client.errors import QueryFailed, UnsupportedTarget
from pgbr.postgres.client.undo_names import is_not_undo
from pgbr.postgres.introspect.lock_table import LOCK_BUDGET
from pgbr.postgres.introspect.server import system_identifier
from pgbr.postgres.versions import OLDEST_MAJOR

SERVER_QUERY = f"""
    SELECT pg_catalog.pg_backend_pid() AS pid,
        pg_catalog.current_setting('server_version_num')::int AS version_num,
        pg_catalog.current_setting('server_version') AS version,
        pg_catalog.pg_is_in_recovery() AS in_recovery,
        pg_catalog.current_setting('default_transaction_read_only')::bool AS read_only,
        r.rolname AS "user", r.rolsuper AS superuser,
        r.rolsuper OR r.rolcreatedb AS may_create_database, r.rolsuper OR r.rolcreaterole AS may_create_roles,
        {LOCK_BUDGET} AS lock_budget,
        pg_catalog.pg_size_bytes(pg_catalog.current_setting('shared_buffers')) AS shared_buffers_bytes,
        pg_catalog.pg_size_bytes(pg_catalog.current_setting('effective_cache_size')) AS effective_cache_bytes,
        pg_catalog.pg_size_bytes(pg_catalog.current_setting('maintenance_work_mem')) AS maintenance_bytes,
        pg_catalog.current_setting('max_parallel_workers')::int AS parallel_workers,
        ARRAY(SELECT s.name FROM pg_catalog.pg_settings s WHERE s.source = 'client') AS client_settings,
        (SELECT LEAST(
                pg_catalog.current_setting('max_connections')::int - count(a.pid)
                - pg_catalog.current_setting('superuser_reserved_connections')::int
                - COALESCE(pg_catalog.current_setting('reserved_connections', true)::int, 0),
                CASE WHEN NOT l.rolsuper THEN NULLIF(l.rolconnlimit, -1) END
                - count(*) FILTER (WHERE a.usesysid = l.oid))
            FROM pg_catalog.pg_roles l
            LEFT JOIN pg_catalog.pg_stat_activity a ON a.datid IS NOT NULL AND a.usesysid IS NOT NULL
            WHERE l.rolname = session_user GROUP BY l.oid, l.rolsuper, l.rolconnlimit) AS free_connections,
        ARRAY(SELECT o.rolname::text FROM pg_catalog.pg_roles o) AS roles,
        ARRAY(SELECT o.rolname::text FROM pg_catalog.pg_roles o
            WHERE pg_catalog.pg_has_role(o.oid, CASE
                WHEN pg_catalog.current_setting('server_version_num')::int < 160000 THEN 'MEMBER'
                ELSE 'SET' END)) AS assumable,
        ARRAY(SELECT s.spcname::text FROM pg_catalog.pg_tablespace s) AS tablespaces,
        ARRAY(SELECT e.name::text FROM pg_catalog.pg_available_extensions e) AS extensions,
        ARRAY(SELECT e.name::text FROM pg_catalog.pg_available_extensions e
            JOIN pg_catalog.pg_available_extension_versions v
                ON v.name = e.name AND v.version = e.default_version
            WHERE v.superuser AND NOT v.trusted AND NOT r.rolsuper) AS superuser_extensions
    FROM pg_catalog.pg_roles r WHERE r.rolname = current_user
"""  # noqa: S608
# Most roles cannot see the backend_type of other roles' sessions, but can see who owns them.
DATABASE_QUERY = """
    SELECT d.oid, pg_catalog.pg_get_userbyid(d.datdba)::text AS owner,
        pg_catalog.pg_encoding_to_char(d.encoding)::text AS encoding,
        pg_catalog.pg_has_role(d.datdba, 'USAGE') AS owns, s.sessions, s.may_end_sessions,
        (SELECT count(*) FROM pg_catalog.pg_prepared_xacts p WHERE p.database = d.datname) AS prepared,
        NULLIF(d.datconnlimit, -1) - s.sessions - 1 AS database_free_connections,
        t.spcname::text AS tablespace,
        t.spcname = 'pg_default' OR pg_catalog.has_tablespace_privilege(t.oid, 'CREATE')
            AS may_use_tablespace,
        ARRAY(SELECT u.subname::text FROM pg_catalog.pg_subscription u
            WHERE u.subdbid = d.oid AND u.subenabled) AS subscriptions,
        ARRAY(SELECT l.slot_name::text FROM pg_catalog.pg_replication_slots l
            WHERE l.datoid = d.oid AND NOT l.temporary) AS replication_slots
    FROM pg_catalog.pg_database d JOIN pg_catalog.pg_tablespace t ON t.oid = d.dattablespace
    CROSS JOIN LATERAL (
        SELECT count(*) AS sessions, COALESCE(bool_and(pg_catalog.pg_has_role(a.usesysid, 'USAGE')
            OR pg_catalog.pg_has_role('pg_signal_backend', 'USAGE') AND NOT r.rolsuper), true)
            AS may_end_sessions
        FROM pg_catalog.pg_stat_activity a LEFT JOIN pg_catalog.pg_roles r ON r.oid = a.usesysid
        WHERE a.datid = d.oid AND a.usesysid IS NOT NULL AND a.pid <> ALL (%(ours)s)
        AND COALESCE(a.backend_type, 'client backend') IN ('client backend', 'walsender')
    ) AS s
    WHERE d.datname = %(name)s
"""
SIZE_QUERY = "SELECT pg_catalog.pg_database_size(%(name)s::name) AS size_bytes"
# User objects are those created after initdb, which uses the OIDs below 16384 (transam.h), that belong to no
# extension. Types created implicitly with a table or another type are not counted.
# An object is foreign if the role owns neither it nor its schema, and so cannot drop it. Managed services put
# such objects into every new database. Anything that holds data counts as the user's, whoever owns it. So
# does an object with a name outside of ASCII, which may not be convertible.
USER_OBJECTS = f"""
    WITH object (tableoid, oid, place, is_table, owner, kind, name) AS (
        SELECT tableoid, oid, relnamespace, relkind IN ('r', 'p') AND {is_not_undo("relname")},
                CASE relkind WHEN 'v' THEN relowner END, 'view', relname
            FROM pg_catalog.pg_class WHERE relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c')
        UNION ALL SELECT tableoid, oid, typnamespace, false, typowner, 'type', typname FROM pg_catalog.pg_type
            WHERE typtype IN ('d', 'e', 'r') OR typtype = 'b' AND typcategory <> 'A'
        UNION ALL SELECT tableoid, oid, pronamespace, false, proowner, 'function', proname
            FROM pg_catalog.pg_proc
        UNION ALL SELECT tableoid, oid, oid, false, nspowner, 'schema', NULL
            FROM pg_catalog.pg_namespace WHERE nspname <> 'public'
        UNION ALL SELECT tableoid, oid, collnamespace, false, collowner, 'collation', collname
            FROM pg_catalog.pg_collation
        UNION ALL SELECT tableoid, oid, oprnamespace, false, oprowner, 'operator', oprname
            FROM pg_catalog.pg_operator
        UNION ALL SELECT tableoid, oid, cfgnamespace, false, cfgowner, 'text search configuration', cfgname
            FROM pg_catalog.pg_ts_config
        UNION ALL SELECT tableoid, oid, dictnamespace, false, dictowner, 'text search dictionary', dictname
            FROM pg_catalog.pg_ts_dict
        UNION ALL SELECT tableoid, oid, 0, false, NULL, NULL, NULL FROM pg_catalog.pg_cast
        UNION ALL SELECT tableoid, oid, 0, false, evtowner, 'event trigger', evtname
            FROM pg_catalog.pg_event_trigger
        UNION ALL SELECT tableoid, oid, 0, false, fdwowner, 'foreign data wrapper', fdwname
            FROM pg_catalog.pg_foreign_data_wrapper
        UNION ALL SELECT tableoid, oid, 0, false, srvowner, 'server', srvname
            FROM pg_catalog.pg_foreign_server
        UNION ALL SELECT tableoid, oid, 0, false, NULL, NULL, NULL FROM pg_catalog.pg_language
        UNION ALL SELECT tableoid, oid, 0, false, pubowner, 'publication', pubname
            FROM pg_catalog.pg_publication
    ), user_object AS (
        SELECT o.is_table, CASE o.kind WHEN 'schema' THEN pg_catalog.substring(n.nspname, '^[ -~]*$') END
            AS schema_name, CASE
            WHEN NOT pg_catalog.pg_has_role(o.owner, 'USAGE')
                AND pg_catalog.pg_has_role(n.nspowner, 'USAGE') IS NOT TRUE
            THEN pg_catalog.substring(
                o.kind || ' ' || pg_catalog.concat_ws('.', n.nspname, o.name) || COALESCE(
                    (SELECT '(' || pg_catalog.oidvectortypes(p.proargtypes) || ')' FROM pg_catalog.pg_proc p
                    WHERE o.kind = 'function' AND p.oid = o.oid), ''), '^[ -~]*$')
            END AS foreign_label
        FROM object o LEFT JOIN pg_catalog.pg_namespace n ON n.oid = o.place
        WHERE o.oid >= 16384 AND COALESCE(n.nspname !~ '^pg_', true) AND NOT EXISTS (
            SELECT 1 FROM pg_catalog.pg_depend d
            WHERE d.classid = o.tableoid AND d.objid = o.oid AND d.deptype = 'e'
        )
    )
"""  # noqa: S608
FOREIGN_OBJECTS_QUERY = (
    f"{USER_OBJECTS} SELECT foreign_label FROM user_object WHERE foreign_label IS NOT NULL"  # noqa: S608
)
CONTENTS_QUERY = f"""
    {USER_OBJECTS}, counted AS (
        SELECT count(*) - count(foreign_label) AS objects, count(*) FILTER (WHERE is_table) AS tables,
            COALESCE(pg_catalog.array_remove(pg_catalog.array_agg(foreign_label), NULL), '{{}}') AS labels
        FROM user_object
    )
    SELECT pg_catalog.pg_backend_pid() AS pid, c.tables, c.labels AS foreign_objects,
        ARRAY(SELECT schema_name FROM user_object WHERE schema_name <> '' AND foreign_label IS NULL)
            AS schemas,
        c.objects + (SELECT count(*) FROM pg_catalog.pg_largeobject_metadata) AS objects,
        ARRAY(SELECT e.extname::text FROM pg_catalog.pg_extension e) AS installed,
        ARRAY(SELECT e.extname::text FROM pg_catalog.pg_extension e
            WHERE NOT pg_catalog.pg_has_role(e.extowner, 'USAGE')) AS foreign_extensions,
        pg_catalog.current_setting('default_transaction_read_only')::bool AS database_read_only,
        pg_catalog.pg_size_bytes(pg_catalog.current_setting('maintenance_work_mem'))
            AS database_maintenance_bytes,
        pg_catalog.has_database_privilege(pg_catalog.current_database(), 'CREATE') AND COALESCE(
            (SELECT pg_catalog.has_schema_privilege(n.oid, 'CREATE') FROM pg_catalog.pg_namespace n
            WHERE n.nspname = 'public'), true) AS may_create,
        pg_catalog.to_regnamespace('public') IS NOT NULL AS has_public
    FROM counted c
"""  # noqa: S608

# Runtime types for the annotations of `TargetFacts`, used to validate an untrusted server's answers.
FIELD_TYPES: dict[str, type | tuple[type, ...]] = {
    "int": int, "int | None": (int, type(None)), "bool": bool, "str": str, "frozenset[str]": frozenset,
}  # fmt: skip


@dataclass(frozen=True)
class TargetFacts:
    """The state of a target server and its database `name`, as seen by the role `user`.

    The database need not exist.

    - `system_identifier`: "" if unavailable.
    - `size_bytes`: None if unavailable or if the database does not exist.
    - `objects`: the number of user objects, such as relations, routines, types, large objects and schemas
      other than public. Extensions, their members and `foreign_objects` do not count.
    - `foreign_objects`: the objects without data that `user` cannot drop, such as a provider's own. Their
      labels are like "schema _heroku" and "function _heroku.validate(text)".
    - `empty`: whether there are no such objects, so a database with only extensions is empty. It is false if
      there was no session in the database to check.
    - `schemas`: the schemas among the `objects`, if their names are in ASCII.
    - `sessions`: the number of other clients' sessions.
    - `prepared`: the number of prepared transactions.
    - `assumable`: the roles to which `user` may assign objects.
    - `extensions`: the available extensions. `superuser_extensions` are those that `user` may not install.
    - `installed`: the extensions in the database. `foreign_extensions` are those that `user` does not own.
    - `lock_budget`: the number of locks that the server's settings guarantee in total.
    - `read_only`, `database_read_only`: whether sessions default to read-only on the server and in this
      database.
    - `subscriptions`, `replication_slots`: the database's enabled subscriptions and logical slots.
    - `maintenance_bytes`, `database_maintenance_bytes`: maintenance_work_mem on the server and in this
      database.
    - `client_settings`: the settings that the connection's own options set.
    - `free_connections`: how many more sessions the limits of the server and the role allow.
      `database_free_connections` is the same for the database's limit, or None if it has none.
    - `pooled`: whether the session goes through a pooler, which reports an invented backend pid.
    - `confined`: whether the role reached no other database, from which it could rename this one.
    """

    name: str
    version_num: int
    version: str
    system_identifier: str
    in_recovery: bool
    read_only: bool
    user: str
    superuser: bool
    may_create_database: bool
    may_create_roles: bool
    lock_budget: int
    roles: frozenset[str]
    assumable: frozenset[str]
    tablespaces: frozenset[str]
    extensions: frozenset[str]
    superuser_extensions: frozenset[str]
    exists: bool = False
    oid: int | None = None
    owner: str = ""
    encoding: str = ""
    size_bytes: int | None = None
    owns: bool = False
    sessions: int = 0
    may_end_sessions: bool = True
    prepared: int = 0
    tables: int = 0
    objects: int = 0
    empty: bool = False
    may_create: bool = False
    has_public: bool = True  # whether schema public exists
    database_read_only: bool = False
    installed: frozenset[str] = frozenset()
    foreign_extensions: frozenset[str] = frozenset()
    foreign_objects: frozenset[str] = frozenset()
    tablespace: str = "pg_default"
    may_use_tablespace: bool = True
    subscriptions: frozenset[str] = frozenset()
    replication_slots: frozenset[str] = frozenset()
    shared_buffers_bytes: int = 128 * 2**20
    effective_cache_bytes: int = 4 * 2**30
    maintenance_bytes: int = 64 * 2**20
    database_maintenance_bytes: int = 0
    parallel_workers: int = 8
    client_settings: frozenset[str] = frozenset()
    free_connections: int | None = None
    database_free_connections: int | None = None
    pooled: bool = False
    confined: bool = False
    schemas: frozenset[str] = frozenset()

    @property
    def contents_known(self) -> bool:
        """Return whether the database's contents were inspected through a session in it."""
        return self.empty or self.objects > 0

    @property
    def major(self) -> int:
        return self.version_num // 10000


def inspect_target(maintenance: Session, inside: Session | None, name: str) -> TargetFacts:
    """Inspect the target server and its database `name`, or raise `QueryFailed`.

    `maintenance` is a session in any database of the server. `inside` is a session in `name`, if that exists.
    Raise `UnsupportedTarget` if the server is too old.
    """
    _require_supported(maintenance.info.server_version // 10000)
    try:
        facts = TargetFacts(name=name, **_query_facts(maintenance, inside, name))
        if all(
            isinstance(getattr(facts, field.name), FIELD_TYPES[str(field.type)]) for field in fields(facts)
        ):
            return facts
    except TypeError, ValueError, LookupError, AttributeError:
        pass
    raise QueryFailed("The server's response is not valid for PostgreSQL. Check the address.")


def list_foreign_objects(session: Session) -> frozenset[str]:
    """Return `TargetFacts.foreign_objects` for the current role. Call this in a transaction.

    It clears search_path for the rest of that transaction, so that argument types are named as in a dump.
    """
    session.execute("SET LOCAL search_path = ''")
    return frozenset(str(label) for (label,) in session.execute(FOREIGN_OBJECTS_QUERY))


def _query_facts(maintenance: Session, inside: Session | None, name: str) -> dict[str, Any]:
    found = _fetch_row(maintenance, SERVER_QUERY)
    content = _fetch_row(inside, CONTENTS_QUERY) if inside is not None else {}
    ours = [answer.pop("pid") for answer in (found, content) if answer]
    existing = _fetch_row(maintenance, DATABASE_QUERY, name=name, ours=ours)
    found["pooled"] = ours[0] != maintenance.info.backend_pid
    found["confined"] = maintenance is inside
    found["system_identifier"] = system_identifier(maintenance)
    if existing:
        found |= existing | {"exists": True, "size_bytes": _database_size(maintenance, name)}
    if existing and content:
        found |= content | {"empty": content["objects"] == 0}
    return found | {
        key: frozenset(map(str, value)) for key, value in found.items() if isinstance(value, list)
    }


def _fetch_row(session: Session, query: LiteralString, **values: Any) -> dict[str, Any]:
    """Return the query's only row as a dict, or {} if there is none."""
    rows = read_rows(session, query, values, row_factory=dict_row)
    return rows[0] if rows else {}


def _database_size(session: Session, name: str) -> int | None:
    try:
        return _fetch_row(session, SIZE_QUERY, name=name).get("size_bytes")
    except QueryFailed:
        return None


def _require_supported(major: int) -> None:
    """Raise `UnsupportedTarget` if pgbr cannot restore into a server of this major version."""
    if 0 < major < OLDEST_MAJOR:
        raise UnsupportedTarget(
            f"The target runs PostgreSQL {major}, but restores and migrations need {OLDEST_MAJOR} or "
            "newer. Add a database on a newer server and use it as the target, or download the backup and "
            "restore it manually."
        )
