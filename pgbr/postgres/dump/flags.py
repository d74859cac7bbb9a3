"""The options of a backup: validation, conversion to pg_dump arguments, and description."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, NamedTuple, Self

from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.dump.options import FIELDS
from pgbr.postgres.options import AUTO, BaseFlags, Field, describe_option, option_arguments

DEFAULT_CODEC = "zstd:3"
FALLBACK_CODEC = "gzip:1"  # Higher levels take up to three times as long, for a slightly smaller file.
AUTO_JOBS = 0  # `DumpFlags.jobs` for "auto", until the worker has chosen a number
FILE_EXTENSIONS = {"custom": "dump", "directory": "tar", "tar": "tar"}
PLAIN_EXTENSIONS = {"none": "sql", "gzip": "sql.gz", "zstd": "sql.zst"}


class Child(NamedTuple):
    """A table that a pattern covers through its parent: "schema.table", and a pattern for only this table."""

    oid: int
    name: str
    pattern: str


@dataclass(frozen=True)
class Children:
    """The tables that each option with table patterns covers besides those that it matches."""

    tables: tuple[Child, ...] = ()
    exclude_tables: tuple[Child, ...] = ()
    exclude_table_data: tuple[Child, ...] = ()

    @property
    def excluded(self) -> set[Child]:
        return {*self.exclude_tables, *self.exclude_table_data}

    @property
    def all(self) -> set[Child]:
        return {*self.tables, *self.excluded}


@dataclass(frozen=True)
class DumpFlags(BaseFlags):
    """The validated options of one backup, as defined by `FIELDS`. Create it with `from_dict`.

    `children` is not an option and is never stored. It is read from the source (see `find_children`).
    """

    _fields = FIELDS
    _operation = "backup"
    _tool = "pg_dump"

    format: str = "custom"
    compress: str = ""
    jobs: int = 1
    data_only: bool = False
    schema_only: bool = False
    schemas: tuple[str, ...] = ()
    exclude_schemas: tuple[str, ...] = ()
    tables: tuple[str, ...] = ()
    exclude_tables: tuple[str, ...] = ()
    exclude_table_data: tuple[str, ...] = ()
    large_objects: bool | None = None
    section: tuple[str, ...] = ()
    clean: bool = False
    if_exists: bool = False
    create: bool = False
    no_owner: bool = False
    no_privileges: bool = False
    inserts: bool = False
    column_inserts: bool = False
    rows_per_insert: int = 0
    on_conflict_do_nothing: bool = False
    lock_wait_timeout: int = 60
    encoding: str = ""
    role: str = ""
    no_comments: bool = False
    no_tablespaces: bool = False
    no_publications: bool = False
    no_subscriptions: bool = False
    no_security_labels: bool = False
    no_toast_compression: bool = False
    no_unlogged_table_data: bool = False
    no_table_access_method: bool = False
    no_policies: bool = False
    statistics: bool = False
    extensions: tuple[str, ...] = ()
    exclude_extensions: tuple[str, ...] = ()
    disable_triggers: bool = False
    enable_row_security: bool = False
    load_via_partition_root: bool = False
    quote_all_identifiers: bool = False
    serializable_deferrable: bool = False
    children: Children = Children()

    def __post_init__(self) -> None:
        if str(self.jobs) == AUTO:
            object.__setattr__(self, "jobs", AUTO_JOBS)

    @classmethod
    def from_dict(cls, values: object) -> Self:
        """Build flags as `BaseFlags.from_dict` does. With automatic jobs, the default format is directory."""
        if isinstance(values, Mapping) and values.get("jobs") == AUTO:
            values = {"format": "directory", **values}
        return super().from_dict(values)

    def to_dict(self) -> dict[str, Any]:
        options = {name: value for name, value in super().to_dict().items() if name != "children"}
        return options | ({"jobs": AUTO} if self.jobs == AUTO_JOBS else {})

    @property
    def has_table_patterns(self) -> bool:
        return bool(self.tables or self.exclude_tables or self.exclude_table_data)

    def extension(self) -> str:
        """Return the backup file's extension: dump, sql, sql.gz, sql.zst or tar."""
        return FILE_EXTENSIONS.get(self.format) or PLAIN_EXTENSIONS[self._codec()]

    def compression(self, toolset: Toolset) -> str:
        """Return the compression that pg_dump will use, such as "zstd:3", "gzip:6" or "none"."""
        if self.compress:
            return self.compress
        if self.format in ("plain", "tar"):
            return "none"
        return DEFAULT_CODEC if "zstd" in toolset.compressors else FALLBACK_CODEC

    def with_available_codec(self, toolset: Toolset) -> DumpFlags:
        """Return these dump options, switched to gzip if pg_dump lacks the chosen compression method."""
        if self._codec() in toolset.compressors or "gzip" not in toolset.compressors:
            return self
        return replace(self, compress=FALLBACK_CODEC)

    def dumps_rows(self) -> bool:
        return not self.schema_only and (not self.section or "data" in self.section)

    def dumps_inserts(self) -> bool:
        """Return whether rows are dumped as INSERT statements instead of COPY data."""
        return bool(self.inserts or self.column_inserts or self.rows_per_insert)

    def dumps_large_objects(self) -> bool:
        """Return whether pg_dump includes large objects (see -b in its manual)."""
        if self.large_objects is not None:
            return self.large_objects and self.dumps_rows()
        return self.dumps_rows() and not (self.schemas or self.tables or self.extensions)

    def argv(self, toolset: Toolset, directory: Path | None = None) -> list[str]:
        """Return the pg_dump command line. Connection settings come from `Conninfo.environment`.

        The dump is written to stdout or, in directory format, to `directory`, which must be empty or not
        exist. Raise `InvalidFlags` for options that the toolset does not support.
        """
        if problems := self.unsupported_options(toolset):
            raise InvalidFlags(problems)
        if (self.format == "directory") != (directory is not None):
            raise ValueError("pass a directory for the directory format, and only for it")
        argv = [str(toolset.tool("pg_dump")), "--no-password", "--verbose", f"--format={self.format}"]
        argv.append(f"--compress={_codec_argument(self.compression(toolset), toolset.major)}")
        if self.schemas or self.tables or self.extensions:
            argv.append("--strict-names")
        for field in FIELDS:
            argv += _option_arguments(field, getattr(self, field.name), toolset.major)
            argv += [f"--{field.option}={child.pattern}" for child in vars(self.children).get(field.name, ())]
        # The directory is read and deleted immediately afterwards, so syncing it to disk would be wasted.
        return argv if directory is None else [*argv, f"--file={directory}", "--no-sync"]

    def describe(self) -> str:
        """Summarize the dump options in one line, such as "custom format, compressed with zstd:9"."""
        words = [f"{self.format} format"]
        if self.compress:
            words.append("uncompressed" if self.compress == "none" else f"compressed with {self.compress}")
        given = self.to_dict().keys() - {"format", "compress"}
        values = vars(self) | {"jobs": self.jobs or AUTO}
        words += [describe_option(field, values[field.name]) for field in FIELDS if field.name in given]
        return ", ".join(words)

    def _codec(self) -> str:
        return (self.compress or "none").partition(":")[0]

    def unsupported_options(self, toolset: Toolset) -> list[str]:
        problems = super().unsupported_options(toolset)
        codec = self.compression(toolset).partition(":")[0]
        if codec not in toolset.compressors:
            problems.append(
                f"pg_dump {toolset.label}, the client for this server, does not support {codec} "
                f"compression. Set `--compress` to gzip instead of {self.compress}, or use the default."
            )
        return problems

    def _contradictions(self) -> list[str]:
        problems = []
        if self.jobs > 1 and self.format != "directory":
            problems.append("`--jobs` requires the directory format. Use `--format directory`.")
        if self.jobs == AUTO_JOBS and self.format != "directory":
            problems.append(
                f"`--jobs` requires the directory format, so auto cannot be used with {self.format}. "
                "Use `--format directory` or `--jobs 1`."
            )
        if self.format == "tar" and self._codec() != "none":
            problems.append("`--compress` cannot be used with the tar format.")
        if self.format == "plain" and self._codec() == "lz4":
            problems.append(
                "`--compress` must be zstd, gzip or none for the plain format. lz4 is not supported."
            )
        if self.data_only and self.schema_only:
            problems.append("`--data-only` and `--schema-only` cannot be used together.")
        if self.section and (self.data_only or self.schema_only):
            problems.append("`--section` cannot be used together with `--data-only` or `--schema-only`.")
        if self.clean and self.data_only:
            problems.append(
                "`--clean` and `--data-only` cannot be used together, because nothing would be created."
            )
        if self.if_exists and not self.clean:
            problems.append("`--if-exists` requires `--clean`.")
        if self.on_conflict_do_nothing and not self.dumps_inserts():
            problems.append(
                "`--on-conflict-do-nothing` requires `--inserts`, `--column-inserts` or `--rows-per-insert`."
            )
        if self.tables and (self.schemas or self.exclude_schemas):
            problems.append(
                "pg_dump ignores `--schema` and `--exclude-schema` when `--table` is set. Write each table "
                "as schema.table instead."
            )
        if self.disable_triggers and not self.data_only:
            problems.append("`--disable-triggers` requires `--data-only`.")
        return problems


def _codec_argument(codec: str, major: int) -> str:
    """Return the --compress value for this version of pg_dump.

    Before version 16 it accepts only a gzip level, and version 14 silently reads "zstd:3" as 0.
    """
    if major >= 16:
        return codec
    return "0" if codec == "none" else codec.partition(":")[2] or "6"


def _option_arguments(field: Field, value: Any, major: int) -> list[str]:
    if field.name in ("format", "compress"):
        return []
    if field.name == "jobs":
        if value == AUTO_JOBS:  # Only in a preview.
            return ["--jobs=N"]
        return [f"--jobs={value}"] if value > 1 else []
    if field.name == "lock_wait_timeout":
        return [f"--lock-wait-timeout={value * 1000}"] if value else []
    if field.kind == "either":
        if value is None:
            return []
        name = "large-objects" if major >= 16 else "blobs"
        if value:
            return [f"--{name}"]
        return [f"--no-{name}"]
    return option_arguments(field, value)


def globals_argv(toolset: Toolset, dbname: str, *, role_passwords: bool) -> list[str]:
    """Return the pg_dumpall command line that writes the globals to stdout as SQL.

    `dbname` is any database that the role may connect to. Other connection settings come from the
    environment, as for pg_dump. `role_passwords` must be false unless the role can read pg_authid (see
    `ServerFacts.reads_role_passwords`).
    """
    argv = [str(toolset.tool("pg_dumpall")), "--globals-only", "--no-password", f"--database={dbname}"]
    return argv if role_passwords else [*argv, "--no-role-passwords"]
