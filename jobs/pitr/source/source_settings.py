"""The source's server-wide settings that affect replay, or how values are written as text.

They are recorded in each base backup's manifest, which is never encrypted, so none of them may hold a secret.
"""

from __future__ import annotations

from collections.abc import Mapping

from pgbr.postgres.client.connection.session import Session, decode_name

REPLAY_SETTINGS = (
    "block_size",
    "data_checksums",
    "max_active_replication_origins",
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_replication_slots",
    "max_wal_senders",
    "max_worker_processes",
    "segment_size",
    "server_version_num",
    "shared_preload_libraries",
    "track_commit_timestamp",
    "wal_block_size",
    "wal_compression",
    "wal_level",
    "wal_log_hints",
    "wal_segment_size",
)
# Any session can set these.
TEXT_SETTINGS = (
    "DateStyle",
    "IntervalStyle",
    "TimeZone",
    "array_nulls",
    "backslash_quote",
    "bytea_output",
    "extra_float_digits",
    "lc_monetary",
    "lc_numeric",
    "lc_time",
    "quote_all_identifiers",
    "standard_conforming_strings",
    "timezone_abbreviations",
    "xmlbinary",
    "xmloption",
)
WAL_LIMIT, UNLIMITED = "max_slot_wal_keep_size", "-1"
RECORDED_SETTINGS = (
    *REPLAY_SETTINGS,
    *TEXT_SETTINGS,
    "server_version",  # Unlike server_version_num, it shows a prerelease.
    "summarize_wal",  # Incremental base backups need it.
    WAL_LIMIT,  # It protects the server's disk.
)
MAX_VALUE_LENGTH = 1000
# A value from a database, a role or the connection's options hides the server's. After SET, `reset_val` is
# the value that the session began with, which may be a database's or role's.
QUERY = f"""
SELECT name, reset_val FROM pg_catalog.pg_settings
WHERE name IN ({", ".join(f"'{name}'" for name in RECORDED_SETTINGS)})
    AND source NOT IN ('database', 'user', 'database user', 'client')
    AND (source <> 'session' OR NOT EXISTS (
        SELECT FROM pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) AS entry
        WHERE pg_catalog.split_part(entry, '=', 1) = name AND (setdatabase <> 0 OR setrole <> 0)
            AND setdatabase IN (0, (
                SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))
            AND setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = session_user))))
"""  # noqa: S608  # built only from constants


def slot_limit(own_limit: int, settings: Mapping[str, str]) -> int:
    """Return the lower of pgbr's and the server's limit on the WAL that the slot keeps, in bytes."""
    megabytes = settings.get(WAL_LIMIT, "")
    if not megabytes.isdecimal():  # It is unknown or unlimited.
        return own_limit
    return min(own_limit, int(megabytes) * 2**20)


def read_source_settings(conn: Session) -> dict[str, str]:
    """Return the server-wide values, in the base units of pg_settings. May raise a psycopg error.

    A setting is absent if the role may not read it, or if the session's database, role or connection options
    override it. The session's search_path must be empty.
    """
    rows = conn.execute(QUERY).fetchall()
    return valid_settings(
        {decode_name(name): decode_name(value) for name, value in rows if value is not None}
    )


def valid_settings(values: object) -> dict[str, str]:
    """Return the known settings with short, printable values among untrusted ones, such as a manifest's."""
    found = values if isinstance(values, Mapping) else {}
    return {
        name: value
        for name in RECORDED_SETTINGS
        if isinstance(value := found.get(name), str)
        and len(value) <= MAX_VALUE_LENGTH
        and value.isprintable()
    }


def replay_settings(values: Mapping[str, str]) -> dict[str, str]:
    """Return the settings whose change can affect replay."""
    return {name: values[name] for name in REPLAY_SETTINGS if name in values}


def text_settings(values: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that affect how a session writes and reads values as text."""
    return {name: values[name] for name in TEXT_SETTINGS if name in values}
