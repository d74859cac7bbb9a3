"""Definitions of the supported pg_dump options, their meanings and their allowed values.

Validation, command lines and forms are all generated from these definitions.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import Any

from jobs.pgtools.options import SECTIONS, Field, Group, switch

FORMATS = ("custom", "directory", "plain", "tar")


def _patterns(
    name: str, option: str, label: str, help: str, dots: int, group: Group, since: int = 0
) -> Field:
    return Field(name, "patterns", option, label, help, group, since, dots=dots)


FIELDS = (
    Field("format", "choice", "format", "Format",
          "custom: one compressed file, restores selectively and in parallel. directory: dumped in parallel, "
          "kept as one tar. plain: SQL text. tar: uncompressed; each table passes through a temporary file.",
          "common", choices=FORMATS),
    Field("compress", "codec", "compress", "Compression",
          "zstd:1 to zstd:22, gzip:1 to gzip:9, lz4:1 to lz4:12, or none. Empty: none for plain and tar, "
          "else zstd:3 (gzip:6 where the client tools lack zstd).", "common"),
    Field("jobs", "number", "jobs", "Parallel jobs",
          "Tables dumped at the same time, each over a connection of its own; directory format only.",
          "common", low=1, high=64),
    switch("data_only", "Data only", "Rows and large objects, but no definitions.", "what"),
    switch("schema_only", "Schema only", "Definitions, but no rows.", "what"),
    _patterns("schemas", "schema", "Only these schemas",
              "Patterns as in psql: * and ? match, double quotes keep upper case. Each must match.",
              0, "what"),
    _patterns("exclude_schemas", "exclude-schema", "Not these schemas", "Patterns of schemas to leave out.",
              0, "what"),
    _patterns("tables", "table", "Only these tables",
              "Patterns of tables, views and sequences, as schema.table. Each must match. "
              "What they depend on is not added.", 1, "what"),
    _patterns("exclude_tables", "exclude-table", "Not these tables", "Patterns of tables to leave out.",
              1, "what"),
    _patterns("exclude_table_data", "exclude-table-data", "Without the rows of",
              "Patterns of tables that are backed up empty.", 1, "what"),
    Field("large_objects", "either", "large-objects", "Large objects",
          "Unset: included unless only some schemas or tables are backed up, or the schema only.", "what"),
    Field("section", "sections", "section", "Sections",
          "pre-data: definitions; data: rows; post-data: indexes, constraints, triggers. None chosen: all.",
          "what", choices=SECTIONS),
    switch("clean", "Drop before creating",
           "Plain format: DROP statements first. Archives decide at restore.", "how"),
    switch("if_exists", "… if it exists", "With the former: no error for what is not there.", "how"),
    switch("create", "Create the database", "Plain format: CREATE DATABASE and connect to it first.", "how"),
    switch("no_owner", "Without owners", "Plain format: objects belong to whoever restores.", "how"),
    switch("no_privileges", "Without privileges", "No GRANT and REVOKE.", "how"),
    switch("inserts", "INSERT statements", "Instead of COPY: slow to restore, loads anywhere.", "how"),
    switch("column_inserts", "INSERT with column names", "As INSERT statements, naming every column.",
           "how"),
    Field("rows_per_insert", "number", "rows-per-insert", "Rows per INSERT",
          "As INSERT statements of so many rows each; 0 is off.", "how", high=1_000_000),
    switch("on_conflict_do_nothing", "ON CONFLICT DO NOTHING", "For INSERT statements only.", "how"),
    Field("lock_wait_timeout", "number", "lock-wait-timeout", "Wait for locks",
          "Seconds to wait for a table another session has locked; then the backup fails. 0: forever.",
          "how", high=86_400),
    Field("encoding", "text", "encoding", "Encoding", "Of the dump; empty: the database's own.", "advanced"),
    Field("role", "text", "role", "Role", "SET ROLE to this before dumping.", "advanced"),
    switch("no_comments", "Without comments", "No COMMENT statements.", "advanced"),
    switch("no_tablespaces", "Without tablespaces", "Everything restores into the default tablespace.",
           "advanced"),
    switch("no_publications", "Without publications", "For logical replication.", "advanced"),
    switch("no_subscriptions", "Without subscriptions", "For logical replication.", "advanced"),
    switch("no_security_labels", "Without security labels", "No SECURITY LABEL statements.", "advanced"),
    switch("no_toast_compression", "Without TOAST compression methods", "The target's default is used.",
           "advanced"),
    switch("no_unlogged_table_data", "Without rows of unlogged tables", "They are backed up empty.",
           "advanced"),
    switch("no_table_access_method", "Without table access methods", "The target's default.",
           "advanced", 15),
    switch("no_policies", "Without row security policies", "No CREATE POLICY.", "advanced", 18),
    switch("statistics", "Planner statistics", "So that a restored database plans well at once.",
           "advanced", 18),
    _patterns("extensions", "extension", "Only these extensions", "Patterns of extensions. Each must match.",
              0, "advanced"),
    _patterns("exclude_extensions", "exclude-extension", "Not these extensions", "Patterns to leave out.",
              0, "advanced", 17),
    switch("disable_triggers", "Disable triggers", "Data only, plain format: triggers rest while it loads.",
           "advanced"),
    switch("enable_row_security", "Only visible rows",
           "Where row security hides rows, back up the visible ones instead of failing: a partial backup.",
           "advanced"),
    switch("load_via_partition_root", "Load through the partition root", "Rows find their partition anew.",
           "advanced"),
    switch("quote_all_identifiers", "Quote all identifiers", "For a target of another major.", "advanced"),
    switch("serializable_deferrable", "Serializable snapshot",
           "Waits for a moment without anomalies; for databases that rely on SERIALIZABLE.", "advanced"),
)  # fmt: skip
BY_NAME: Mapping[str, Field] = {field.name: field for field in FIELDS}

MANUAL = "https://www.postgresql.org/docs/current/app-pgdump.html#PG-DUMP-OPTIONS"

# The options of each preset. Choosing one resets the options that only other presets set.
PRESETS: Mapping[str, Mapping[str, Any]] = MappingProxyType(
    {
        "usual": {},
        "large": {"format": "directory", "jobs": 4},
        "sql": {"format": "plain", "compress": "gzip:6"},
        "portable": {"format": "plain", "compress": "gzip:6", "no_owner": True, "no_privileges": True},
        "definitions": {"schema_only": True},
    }
)
PRESET_LABELS: Mapping[str, str] = MappingProxyType(
    {
        "usual": "Usual: everything, in one compressed file",
        "large": "Large: 4 tables at a time, in directory format",
        "sql": "SQL text, compressed with gzip",
        "portable": "SQL text for another server: without owners and privileges",
        "definitions": "Definitions only, without rows",
    }
)
