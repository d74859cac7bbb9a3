"""Definitions of the restore options: the commonly used ones of pg_restore, and pgbr's own.

Validation, command lines and forms are all generated from these definitions.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

from jobs.pgtools.options import SECTIONS, Field, switch
from jobs.pgtools.script.policy import OMITTED_STATEMENTS

MODES = ("new", "empty", "replace", "existing")
# These options are applied through a --use-list file. pg_restore's own --schema and --table accept only exact
# names, and omit a selected table's indexes and constraints.
SELECTION_OPTIONS = ("schemas", "exclude_schemas", "tables", "exclude_tables")


RESTORE_FIELDS = (
    Field("missing_roles", "choice", "missing-roles", "Roles the server lacks",
          "refuse: do not begin. create: as the source's server has them, which a backup of pgbr's and a "
          "migration know. skip: without owners and privileges, so everything belongs to whoever restores.",
          "common", choices=("refuse", "create", "skip")),
    Field("jobs", "number", "jobs", "Parallel jobs",
          "Tables and indexes restored at the same time, each over a connection of its own. 0: as many as "
          "fit.", "common", high=64),
    switch("analyze", "ANALYZE afterwards", "A restored database plans badly until it has statistics.",
           "common"),
    Field("keep_days", "number", "keep-days", "Keep the replaced database",
          "Days for which a replaced database, or the previous rows of restored tables, are kept for Undo. "
          "0: until you drop them.", "common", high=3650),
    Field("accept_errors", "switch", "continue-on-error", "Accept errors",
           "Go on after errors and call the restore completed, with warnings. What failed is missing from "
           "the database.", "common", alias="accept-errors"),
    Field("schemas", "patterns", "schema", "Only these schemas",
          "Patterns as in psql: * and ? match, double quotes keep upper case. Each must match.", "what"),
    Field("exclude_schemas", "patterns", "exclude-schema", "Not these schemas",
          "Patterns of schemas to leave out.", "what"),
    Field("tables", "patterns", "table", "Only these tables",
          "Patterns of tables, views and sequences, as schema.table. Each must match. They bring their "
          "indexes, constraints, sequences, triggers and comments.", "what", dots=1),
    Field("exclude_tables", "patterns", "exclude-table", "Not these tables",
          "Patterns of tables to leave out.", "what", dots=1),
    switch("data_only", "Data only", "Rows into tables that exist, but no definitions.", "what"),
    switch("schema_only", "Schema only", "Definitions, but no rows.", "what"),
    Field("section", "sections", "section", "Sections",
          "pre-data: definitions; data: rows; post-data: indexes, constraints, triggers. None chosen: all.",
          "what", choices=SECTIONS),
    switch("clean", "Drop before creating",
           "In a database with data: drops each object of the dump before it is created anew.", "how"),
    switch("if_exists", "… if it exists", "Implied by the former: missing objects are skipped.", "how"),
    switch("create", "Create the database",
           "With the source's encoding, locale and settings; “new” and “replace” do so anyway.", "how"),
    Field("single_transaction", "either", "single-transaction", "Single transaction",
          "All or nothing, in one job. Unset: yes into an existing database unless errors are accepted or "
          "parallel jobs asked for.", "how"),
    switch("exit_on_error", "Stop at the first error",
           "Otherwise it goes on to list all errors, and fails all the same unless errors are accepted.",
           "how"),
    switch("no_owner", "Without owners", "Everything belongs to whoever restores.", "how"),
    switch("no_privileges", "Without privileges", "No GRANT and REVOKE.", "how"),
    Field("role", "text", "role", "Role",
          "SET ROLE to this before restoring, so that it owns what is created.", "how"),
    switch("disable_triggers", "Disable triggers",
           "Data only: triggers and foreign keys rest while it loads. Takes a superuser.", "how"),
    switch("no_tablespaces", "Without tablespaces", "Everything goes into the default tablespace.",
           "advanced"),
    switch("no_comments", "Without comments", "No COMMENT statements.", "advanced"),
    switch("no_extension_comments", "Without comments on extensions",
           "Only an extension's owner may comment on it: on managed servers that is not you.", "advanced"),
    switch("no_publications", "Without publications", "For logical replication.", "advanced"),
    switch("no_subscriptions", "Without subscriptions", "For logical replication.", "advanced"),
    switch("no_security_labels", "Without security labels", "No SECURITY LABEL statements.", "advanced"),
    switch("no_policies", "Without row security policies", "No CREATE POLICY.", "advanced", 18),
    switch("enable_row_security", "Obey row security",
           "Loads only rows that the policies let you write, instead of failing.", "advanced"),
    Field("as_table", "text", "as-table", "Restore the table under another name",
          "Creates a new table (name or schema.name) with the columns and rows of the one selected table. "
          "The live table is not changed.", "what"),
    Field("lock_timeout", "number", "lock-timeout", "Lock timeout",
          "Seconds to wait for each lock when tables are restored in place. 0: no limit.", "how", high=3600),
)  # fmt: skip
# Options of an in-place table restore, which a migration does not offer.
IN_PLACE_OPTIONS = frozenset({"as_table", "lock_timeout"})
MIGRATION_FIELDS = tuple(field for field in RESTORE_FIELDS if field.name not in IN_PLACE_OPTIONS)
# Options that pgbr handles itself and does not pass to pg_restore.
PGBR_OPTIONS = frozenset(
    {"missing_roles", "analyze", "keep_days", "accept_errors", "create", "no_extension_comments"}
    | {*SELECTION_OPTIONS, *IN_PLACE_OPTIONS}
)
# Options that apply to a plain SQL script. The others require an archive.
PLAIN_SQL_OPTIONS = frozenset(
    {"analyze", "keep_days", "accept_errors", "create", "single_transaction", "exit_on_error", "role"}
    | OMITTED_STATEMENTS.keys()
)

MANUAL = "https://www.postgresql.org/docs/current/app-pgrestore.html#APP-PGRESTORE-OPTIONS"

PRESETS: Mapping[str, Mapping[str, bool]] = MappingProxyType(
    {
        "same": {},
        "other": {"no_owner": True, "no_privileges": True},
        "managed": {
            "no_owner": True,
            "no_privileges": True,
            "no_tablespaces": True,
            "no_extension_comments": True,
            "no_subscriptions": True,
            "no_security_labels": True,
        },
    }
)
PRESET_LABELS: Mapping[str, str] = MappingProxyType(
    {
        "same": "Same server: everything as it was",
        "other": "Other server: without owners and privileges",
        "managed": "Managed cloud: also without tablespaces, subscriptions, security labels and comments on "
        "extensions",
    }
)
