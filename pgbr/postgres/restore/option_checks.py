"""Check restore options against the restore mode and the format of the source."""

from __future__ import annotations

from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import MODES, PLAIN_SQL_OPTIONS, RESTORE_FIELDS

NO_TABLES_REASONS = {
    "new": "a new database has none",
    "empty": "an empty database has none",
    "replace": "this mode restores into a new temporary database",
}


def mode_problems(flags: RestoreFlags, mode: str, *, plain: bool = False, empty: bool = False) -> list[str]:
    """Return a sentence for each option that conflicts with the restore mode.

    Set `plain` for a plain SQL dump, which itself decides whether it drops, creates or only loads.
    Set `empty` if the target is empty.
    """
    if mode not in MODES:
        return [f"`--mode` must be one of {', '.join(MODES)}."]
    option = "--data-only" if flags.data_only else "--section"
    problems = []
    if flags.create and mode in ("empty", "existing"):
        problems.append("`--create` does not apply to an existing database. Omit this option.")
    if not plain and mode != "existing" and not flags.restores_definitions:
        problems.append(
            f"`{option}` needs existing tables, but {NO_TABLES_REASONS[mode]}. Use `--mode existing`, or "
            "restore the definitions too."
        )
    creates_everything = flags.restores_definitions and not (flags.clean or flags.selects)
    if mode == "existing" and creates_everything and not (plain or empty):
        problems.append(
            "To restore into a database that contains data, select tables to restore in place with "
            "`--table`, or use `--clean` to drop and recreate every object of the source."
        )
    return problems


def format_problems(flags: RestoreFlags, contents: Contents) -> list[str]:
    """Return a sentence for each option that the dump format does not support."""
    given = flags.to_dict()
    if flags.source_database and not contents.is_cluster_dump:
        return ["`--source-database` applies only to a pg_dumpall file. Omit this option."]
    if contents.format == "plain":
        names = [field.flag for field in RESTORE_FIELDS if field.name in given.keys() - PLAIN_SQL_OPTIONS]
        return [f"`{name}` does not apply to a plain SQL dump. Omit this option." for name in names]
    if contents.format == "tar" and flags.jobs > 1:
        return ["`--jobs` must be 1, because pg_restore reads a tar archive with one job only."]
    return []
