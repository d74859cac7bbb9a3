"""The source server's settings and state, as needed for point-in-time recovery."""

from __future__ import annotations

from dataclasses import asdict, dataclass

from psycopg.rows import dict_row

from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.introspect.server import check_storable, system_identifier

# Roles that only a managed service creates.
MANAGED_SERVICES = {
    "rds_superuser": "Amazon RDS or Aurora",
    "alloydbsuperuser": "Google AlloyDB",
    "cloudsqlsuperuser": "Google Cloud SQL",
    "azure_pg_admin": "Azure Database for PostgreSQL",
    "neon_superuser": "Neon",
    "supabase_admin": "Supabase",
    "doadmin": "DigitalOcean",
    "avnadmin": "Aiven",
    "heroku_admin": "Heroku Postgres",
}
QUERY = """
SELECT current_setting('server_version_num')::int / 10000 AS major,
    current_setting('server_version') AS version,
    extract(epoch FROM pg_postmaster_start_time())::text AS started,
    pg_is_in_recovery() AS in_recovery,
    CASE WHEN NOT pg_is_in_recovery()
        THEN ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int ELSE 0 END AS timeline,
    CASE WHEN NOT pg_is_in_recovery() THEN (pg_current_wal_lsn() - '0/0')::bigint ELSE 0 END AS lsn,
    (SELECT setting::int FROM pg_settings WHERE name = 'wal_segment_size') AS segment_bytes,
    (SELECT json_object_agg(name, setting) FROM pg_settings WHERE name IN ('wal_level', 'max_wal_senders',
        'max_replication_slots', 'max_slot_wal_keep_size', 'idle_replication_slot_timeout',
        'password_encryption', 'summarize_wal', 'wal_summary_keep_time', 'recovery_min_apply_delay'))
        AS settings,
    EXISTS (SELECT FROM pg_stat_wal_receiver) AS has_receiver,
    (pg_control_checkpoint()).full_page_writes AS has_full_page_writes,
    pg_has_role('pg_read_all_stats', 'USAGE') AS reads_all_stats,
    quote_ident(session_user) AS role,
    (SELECT rolsuper OR rolreplication FROM pg_roles WHERE rolname = session_user) AS may_replicate,
    (SELECT rolsuper OR rolcreatedb FROM pg_roles WHERE rolname = session_user) AS may_create_databases,
    coalesce(host(inet_client_addr()), '') AS client_address,
    pg_backend_pid() <> %(pid)s AS is_proxied,
    (SELECT count(*) FROM pg_stat_replication) AS senders,
    ARRAY(SELECT slot_name::text FROM pg_replication_slots ORDER BY 1) AS slots,
    ARRAY(SELECT rolname::text FROM pg_roles WHERE rolname = ANY (%(roles)s)) AS service_roles
"""


@dataclass(frozen=True)
class SourceFacts:
    """A server's state and settings, as the connected role sees them.

    `timeline` and `lsn` are 0 on a standby. `role` is quoted for SQL. `client_address` is pgbr's address as
    the server sees it, or "" on a Unix socket.
    """

    system_identifier: str
    major: int
    version: str
    started: str
    in_recovery: bool
    timeline: int
    lsn: int
    segment_bytes: int
    settings: dict[str, str]
    role: str
    may_replicate: bool
    may_create_databases: bool
    client_address: str
    uses_tls: bool
    is_proxied: bool
    senders: int
    slots: list[str]
    service_roles: list[str]
    has_receiver: bool
    has_full_page_writes: bool
    reads_all_stats: bool

    @property
    def managed_service(self) -> str:
        return next((name for role, name in MANAGED_SERVICES.items() if role in self.service_roles), "")

    def is_same_server(self, other: SourceFacts) -> bool:
        """Return whether both describe one running server, and not a server and its clone or standby."""
        return (self.system_identifier, self.started) == (other.system_identifier, other.started)


def read_facts(conn: Session) -> SourceFacts:
    """Return the facts about a connection's server, or raise `QueryFailed`."""
    parameters = {"pid": conn.info.backend_pid, "roles": list(MANAGED_SERVICES)}
    with read_only_transaction(conn), conn.cursor(row_factory=dict_row) as cursor:
        row = cursor.execute(QUERY, parameters).fetchone()
    if row is None:
        raise QueryFailed("The server's response is not valid for PostgreSQL. Check the address.")
    facts = SourceFacts(system_identifier=system_identifier(conn), uses_tls=conn.pgconn.ssl_in_use, **row)
    check_storable(asdict(facts))
    return facts
