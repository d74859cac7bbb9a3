"""Definitions of the restore options: the commonly used ones of pg_restore, and pgbr's own.

Validation, command lines and forms are all generated from these definitions.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from pgbr.postgres.dumpfiles.script.policy import OMITTED_STATEMENTS
from pgbr.postgres.options import SECTIONS, Field, switch

MODES = ("new", "empty", "replace", "existing")
# The modes that the user must confirm with the target's name, and what each does to the target.
DESTRUCTIVE_MODES = {
    "replace": "replaced",
    "existing": "modified",
    "repair": "repaired",
    "refresh": "replaced",
}
# These options are applied through a --use-list file. pg_restore's own --schema and --table accept only exact
# names, and omit a selected table's indexes and constraints.
SELECTION_OPTIONS = ("schemas", "exclude_schemas", "tables", "exclude_tables")


RESTORE_FIELDS: tuple[Field, ...] = (
    Field("missing_roles", "choice", "missing-roles", "Missing roles",
          "What to do if the target server lacks a role. To make the application work there, choose create: "
          "it copies the logins and groups that have rights in the database, with their passwords. With "
          "refuse, the restore does not start. With skip, it omits owners and privileges.",
          "common", choices=("refuse", "create", "skip")),
    Field("jobs", "number", "jobs", "Parallel jobs",
          "Number of tables and indexes to restore concurrently, with one connection each. "
          "auto or 0: automatic.",
          "common", high=64, auto=True),
    switch("analyze", "Run ANALYZE", "Collect planner statistics after the restore.", "common"),
    Field("keep_days", "number", "keep-days", "Keep for Undo",
          "Number of days to keep the previous database, or the previous rows of restored tables. "
          "0: no time limit.", "common", high=3650),
    Field("accept_errors", "switch", "continue-on-error", "Continue on error",
          "Skip statements that fail, and complete the restore with warnings. The objects or rows that "
          "failed will be missing.", "common"),
    Field("schemas", "patterns", "schema", "Include schemas",
          "Patterns as in psql: * and ? are wildcards, and double quotes preserve case. Each pattern must "
          "match a schema.", "what"),
    Field("exclude_schemas", "patterns", "exclude-schema", "Exclude schemas",
          "Patterns of schemas to exclude.", "what"),
    Field("tables", "patterns", "table", "Include tables",
          "Patterns of tables, views and sequences, such as public.orders. Each pattern must match, and a "
          "name that is in several schemas needs one. Their indexes, constraints, sequences, triggers and "
          "comments are included.", "what", dots=1),
    Field("exclude_tables", "patterns", "exclude-table", "Exclude tables",
          "Patterns of tables to exclude.", "what", dots=1),
    switch("data_only", "Data only", "Load rows into existing tables, without definitions.", "what"),
    switch("schema_only", "Schema only", "Restore definitions without rows.", "what"),
    Field("section", "sections", "section", "Sections",
          "pre-data: definitions. data: rows. post-data: indexes, constraints and triggers. Default: all.",
          "what", choices=SECTIONS),
    switch("clean", "Drop before creating",
           "In an existing database, drop each object in the dump before recreating it.", "how"),
    switch("if_exists", "Drop only if it exists", "Skip missing objects. `--clean` implies this.",
           "how"),
    switch("create", "Create the database",
           "Use the source's encoding, locale and settings. `--mode new` and `--mode replace` always do.",
           "how"),
    Field("single_transaction", "either", "single-transaction", "Single transaction",
          "Roll back on any error. Uses one job. Default: on for an empty or existing database, unless "
          "the restore continues after errors or uses parallel jobs.", "how"),
    switch("exit_on_error", "Stop at the first error",
           "If off, the restore continues and lists all errors. It still fails unless `--continue-on-error` "
           "is set.", "how"),
    switch("no_owner", "No owners", "The role that runs the restore owns all objects.", "how"),
    switch("no_privileges", "No privileges", "Skip GRANT and REVOKE statements.", "how"),
    Field("role", "text", "role", "Role", "Run the restore as this role (SET ROLE).", "how"),
    switch("disable_triggers", "Disable triggers",
           "Disable triggers and foreign key checks while loading. Requires `--data-only` and a PostgreSQL "
           "superuser.",
           "how"),
    switch("no_tablespaces", "No tablespaces", "Create all objects in the default tablespace.",
           "advanced"),
    switch("no_comments", "No comments", "Skip COMMENT statements.", "advanced"),
    switch("no_extension_comments", "No comments on extensions",
           "Only an extension's owner can comment on it. On managed services, that is usually the provider.",
           "advanced"),
    switch("no_publications", "No publications", "Skip logical replication publications.", "advanced"),
    switch("no_subscriptions", "No subscriptions", "Skip logical replication subscriptions.",
           "advanced"),
    switch("no_security_labels", "No security labels", "Skip SECURITY LABEL statements.", "advanced"),
    switch("no_policies", "No row security policies", "Skip CREATE POLICY statements.", "advanced", 18),
    switch("enable_row_security", "Enable row security",
           "Apply row security policies while loading, instead of failing if the role cannot bypass them.",
           "advanced"),
    Field("as_table", "text", "as-table", "Restore the table under another name",
          "Create a new table (name or schema.name) with the columns and rows of the one selected table. "
          "The live table is not changed.", "what"),
    Field("lock_timeout", "number", "lock-timeout", "Lock timeout",
          "Seconds to wait for each lock when tables are restored in place. 0: no limit.", "how", high=3600),
    switch("skip_superuser_objects", "Skip superuser-only objects",
           "Skip and list the extensions, event triggers and similar objects that the role cannot create, "
           "and the views and functions that need them. Tables and rows are never skipped.", "advanced"),
    switch("skip_unavailable_grants", "Skip unavailable grants",
           "Skip and list the grants to roles that the server lacks, and those that the role cannot make. "
           "All other privileges are restored.", "advanced"),
    Field("source_database", "text", "source-database", "Source database",
          "The database to restore from a pg_dumpall file that contains several.", "what"),
    switch("skip_unavailable_owners", "Skip unavailable owners",
           "Keep the owners that the role can assign. The role owns the objects of the others.", "advanced"),
    switch("advance_sequences", "Advance sequences",
           "When live data is replaced, continue each sequence after the IDs that it has already issued, so "
           "that none is issued twice. This leaves gaps in the numbers. Default: on.", "common"),
)  # fmt: skip
# Options of an in-place table restore.
IN_PLACE_OPTIONS = frozenset({"as_table", "lock_timeout"})
RESTORE_ONLY_OPTIONS = IN_PLACE_OPTIONS | {"source_database"}
MIGRATION_FIELDS = tuple(field for field in RESTORE_FIELDS if field.name not in RESTORE_ONLY_OPTIONS)
# Options that pgbr handles itself and does not pass to pg_restore.
PGBR_OPTIONS = frozenset(
    {"missing_roles", "analyze", "keep_days", "accept_errors", "create", "no_extension_comments"}
    | {"skip_superuser_objects", "skip_unavailable_grants", "skip_unavailable_owners", "advance_sequences"}
    | {*SELECTION_OPTIONS, *RESTORE_ONLY_OPTIONS}
)
# Options that apply to a plain SQL script. The others require an archive.
PLAIN_SQL_OPTIONS = frozenset(
    {"analyze", "keep_days", "accept_errors", "create", "single_transaction", "exit_on_error", "role"}
    | {"missing_roles", "skip_unavailable_owners", "advance_sequences"}
    | {"skip_superuser_objects", "skip_unavailable_grants", "source_database", *OMITTED_STATEMENTS}
)

MANUAL = "https://www.postgresql.org/docs/current/app-pgrestore.html#APP-PGRESTORE-OPTIONS"

DEFAULT_PRESET = "same"
PRESETS: Mapping[str, Mapping[str, bool]] = MappingProxyType(
    {
        "same": {},
        "other": {"no_owner": True, "no_privileges": True},
        "managed": {
            "skip_unavailable_owners": True,
            "skip_unavailable_grants": True,
            "no_tablespaces": True,
            "no_extension_comments": True,
            "no_subscriptions": True,
            "no_security_labels": True,
            "skip_superuser_objects": True,
        },
    }
)
PRESET_LABELS: Mapping[str, str] = MappingProxyType(
    {
        "same": "Same server: keep owners and privileges",
        "other": "Other server: without owners and privileges",
        "managed": "Managed cloud, such as RDS or Cloud SQL: without unavailable owners and grants, "
        "tablespaces, subscriptions, security labels, comments on extensions and superuser-only objects",
    }
)
