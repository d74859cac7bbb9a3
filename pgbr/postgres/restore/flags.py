"""The options of a restore: validation, conversion to pg_restore arguments, and description."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, ClassVar, Self

from psycopg.conninfo import make_conninfo

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dumpfiles.script.policy import OMITTED_STATEMENTS
from pgbr.postgres.options import AUTO, NEEDS_NEW_WORKER, BaseFlags, Field, describe_option, option_arguments
from pgbr.postgres.restore.options import PGBR_OPTIONS, RESTORE_FIELDS, SELECTION_OPTIONS

PARALLEL_FORMATS = ("custom", "directory")
# Descriptions of the switches that are on by default, for when they are turned off.
DISABLED_LABELS = {
    "analyze": "without ANALYZE",
    "exit_on_error": "without stopping at the first error",
    "advance_sequences": "without advancing sequences",
}


@dataclass(frozen=True)
class RestoreFlags(BaseFlags):
    """The validated options of one restore, as defined by `RESTORE_FIELDS`. Create it with `from_dict`."""

    _fields = RESTORE_FIELDS
    _operation = "restore"
    _tool = "pg_restore"
    omitted_kinds: ClassVar[frozenset[str]] = frozenset()  # archive entries that a subclass never restores
    names_missing_grantees: ClassVar[bool] = True
    may_enter_scrubbed_target: ClassVar[bool] = False

    missing_roles: str = "refuse"
    jobs: int = 0
    analyze: bool = True
    keep_days: int = 7
    accept_errors: bool = False
    schemas: tuple[str, ...] = ()
    exclude_schemas: tuple[str, ...] = ()
    tables: tuple[str, ...] = ()
    exclude_tables: tuple[str, ...] = ()
    data_only: bool = False
    schema_only: bool = False
    section: tuple[str, ...] = ()
    clean: bool = False
    if_exists: bool = False
    create: bool = False
    single_transaction: bool | None = None
    exit_on_error: bool = True
    no_owner: bool = False
    no_privileges: bool = False
    role: str = ""
    disable_triggers: bool = False
    no_tablespaces: bool = False
    no_comments: bool = False
    no_extension_comments: bool = False
    no_publications: bool = False
    no_subscriptions: bool = False
    no_security_labels: bool = False
    no_policies: bool = False
    enable_row_security: bool = False
    as_table: str = ""
    lock_timeout: int = 10
    skip_superuser_objects: bool = False
    skip_unavailable_grants: bool = False
    source_database: str = ""
    skip_unavailable_owners: bool = False
    advance_sequences: bool | None = None  # See `for_new_job`.

    @classmethod
    def from_dict(cls, values: object) -> Self:
        if isinstance(values, Mapping):
            values = {name: value for name, value in values.items() if name != NEEDS_NEW_WORKER}
        return super().from_dict(values)

    def __post_init__(self) -> None:
        if str(self.jobs) == AUTO:  # Workers of the previous version accept only a number.
            object.__setattr__(self, "jobs", 0)
        if self.skip_unavailable_owners and (self.no_owner or self.role or self.missing_roles == "skip"):
            object.__setattr__(self, "skip_unavailable_owners", False)
            object.__setattr__(self, "no_owner", True)

    @property
    def stops_at_errors(self) -> bool:
        """Return whether the restore stops at the first error. `accept_errors` implies that it does not."""
        return self.exit_on_error and not self.accept_errors

    @property
    def restores_owners(self) -> bool:
        """Whether the load itself assigns all owners. With `skip_unavailable_owners`, a later step does."""
        return not (self.no_owner or self.skip_unavailable_owners) and self.missing_roles != "skip"

    @property
    def wants_owners(self) -> bool:
        return self.restores_owners or self.skip_unavailable_owners

    @property
    def restores_privileges(self) -> bool:
        return not self.no_privileges and self.missing_roles != "skip"

    @property
    def requires_grantees(self) -> bool:
        """Whether every GRANT and REVOKE must succeed, so that the roles in them must exist."""
        return self.restores_privileges and not self.skip_unavailable_grants

    @property
    def omit_options(self) -> frozenset[str]:
        """Return the names of the enabled options that omit statements (the keys of `OMITTED_STATEMENTS`)."""
        implied = {"no_owner", "no_privileges"} if self.missing_roles == "skip" else set()
        if self.skip_unavailable_owners:
            implied.add("no_owner")
        return frozenset(name for name in OMITTED_STATEMENTS if getattr(self, name) or name in implied)

    @property
    def selects(self) -> bool:
        """Whether only some schemas or tables are restored."""
        return any(getattr(self, name) for name in SELECTION_OPTIONS)

    @property
    def restores_definitions(self) -> bool:
        return not self.data_only and (not self.section or "pre-data" in self.section)

    @property
    def restores_rows(self) -> bool:
        return not self.schema_only and (not self.section or "data" in self.section)

    @property
    def restores_all_sections(self) -> bool:
        """Whether the restored objects get their definitions, rows, indexes and constraints."""
        return not (self.schema_only or self.data_only or self.section)

    @property
    def restores_everything(self) -> bool:
        return self.restores_all_sections and not self.selects

    @property
    def restores_tables_in_place(self) -> bool:
        """Whether these options replace the rows of selected tables in place, in one transaction.

        This applies only to a restore into an existing database (the mode `existing`).
        """
        whole = self.restores_all_sections and self.stops_at_errors and self.single_transaction is not False
        return bool(self.tables) and whole

    @property
    def without_selection(self) -> RestoreFlags:
        """Return a copy of these restore options without object filters, `clean` and `if_exists`.

        The copy is for archive entries that were already selected and are created without DROP.
        """
        nothing: dict[str, Any] = dict.fromkeys(SELECTION_OPTIONS, ())
        nothing |= dict.fromkeys(("no_extension_comments", "skip_superuser_objects"), False)
        return replace(self, clean=False, if_exists=False, **nothing)

    def for_mode(self, mode: str) -> RestoreFlags:
        """Return a copy of these options with `clean` and `if_exists` adjusted to the restore mode.

        Both are on only if `clean` is set and the mode is "existing". Only an existing database has objects
        to drop, and an object that is already missing is never a reason to fail.
        """
        clean = self.clean and mode == "existing"
        return replace(self, clean=clean, if_exists=clean)

    def can_advance_sequences(self, mode: str) -> bool:
        """Return whether `advance_sequences` applies, because the restore could set live sequences back."""
        if mode == "existing":  # A table restore in place advances its sequences itself.
            return self.clean or self.data_only or not self.restores_tables_in_place
        return mode == "replace"

    def for_new_job(self, mode: str) -> RestoreFlags:
        """Return a copy of these options as a new job stores them, with `advance_sequences` decided.

        It is on wherever it applies, unless it was turned off. The job stores the decision because a worker
        treats a missing value as off, which is what it meant before version 2.0.
        """
        if not self.can_advance_sequences(mode):
            return replace(self, advance_sequences=None)
        return replace(self, advance_sequences=self.advance_sequences is not False)

    def in_one_transaction(self, mode: str) -> bool:
        """Return whether to restore in a single transaction.

        Unless set explicitly, one is used where possible for a database that already exists, so that a
        failure leaves it unchanged.
        """
        if self.single_transaction is not None:
            return self.single_transaction
        return mode in ("empty", "existing") and self.stops_at_errors and self.jobs <= 1

    def argv(
        self,
        toolset: Toolset,
        *,
        source: Path | None,
        format: str,
        dbname: str | None,
        list_file: Path | None = None,
        jobs: int = 1,
        single_transaction: bool = False,
    ) -> list[str]:
        """Return the pg_restore command line. Connection settings come from `Conninfo.environment`.

        The archive is read from `source` (a directory for that format), or from stdin if it is None. If
        `dbname` is None, SQL is written to stdout, and parallelism and transactions are left to its consumer.
        `list_file` contains the selected schemas and tables. Raise `InvalidFlags` for options that the
        toolset does not support.
        """
        if problems := self.unsupported_options(toolset):
            raise InvalidFlags(problems)
        if jobs > 1 and (single_transaction or source is None or format not in PARALLEL_FORMATS):
            raise ValueError("parallel jobs need a custom archive or directory on disk, and no transaction")
        argv = [str(toolset.tool("pg_restore")), "--no-password", "--verbose", f"--format={format}"]
        if dbname is None:
            argv.append("--file=-")
        else:
            # Quote the name, because libpq would treat one like "host=... user=..." as a connection string.
            argv.append(f"--dbname={make_conninfo('', dbname=dbname)}")
            if jobs > 1:
                argv.append(f"--jobs={jobs}")
            if single_transaction:
                argv.append("--single-transaction")
        if self.stops_at_errors:
            argv.append("--exit-on-error")
        for field in RESTORE_FIELDS:
            argv += self._arguments(field)
        if list_file:
            argv.append(f"--use-list={list_file}")
        if source is not None:
            argv.append(str(source))
        return argv

    def describe(self) -> str:
        """Summarize the non-default restore options in one line, such as "data only, disable triggers".

        Return "" if all options have their defaults.
        """
        given = self.to_dict()
        if self.advance_sequences:  # A job stores this default.
            del given["advance_sequences"]
        chosen = [field for field in RESTORE_FIELDS if field.name in given]
        return ", ".join(_describe_restore_option(field, getattr(self, field.name)) for field in chosen)

    def _arguments(self, field: Field) -> list[str]:
        if field.name in PGBR_OPTIONS or field.name in ("jobs", "single_transaction", "exit_on_error"):
            return []
        if field.name in ("no_owner", "no_privileges"):
            restored = self.restores_owners if field.name == "no_owner" else self.restores_privileges
            return [] if restored else [f"--{field.option}"]
        return option_arguments(field, getattr(self, field.name))

    def _contradictions(self) -> list[str]:
        one_transaction = self.single_transaction is True
        problems = []
        if one_transaction and self.jobs > 1:
            problems.append("`--jobs` above 1 cannot be combined with `--single-transaction`.")
        if one_transaction and self.accept_errors:
            problems.append("`--continue-on-error` cannot be combined with `--single-transaction`.")
        if one_transaction and not self.exit_on_error:
            problems.append("`--no-exit-on-error` cannot be combined with `--single-transaction`.")
        if self.if_exists and not self.clean:
            problems.append("`--if-exists` requires `--clean`.")
        if self.data_only and self.schema_only:
            problems.append("`--data-only` cannot be combined with `--schema-only`.")
        if self.section and (self.data_only or self.schema_only):
            problems.append("`--section` cannot be combined with `--data-only` or `--schema-only`.")
        if self.clean and self.data_only:
            problems.append("`--clean` cannot be combined with `--data-only`.")
        if self.disable_triggers and not self.data_only:
            problems.append("`--disable-triggers` requires `--data-only`.")
        return problems


def _describe_restore_option(field: Field, value: Any) -> str:
    if value is False and field.name in DISABLED_LABELS:
        return DISABLED_LABELS[field.name]
    words = describe_option(field, value)
    return f"{words} days" if field.name == "keep_days" and value else words
