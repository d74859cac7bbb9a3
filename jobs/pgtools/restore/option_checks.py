"""Check restore options against the restore mode and the format of the source."""

from __future__ import annotations

from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.pgtools.restore.options import MODES, PLAIN_SQL_OPTIONS, RESTORE_FIELDS

NO_TABLES_REASONS = {
    "new": "the database will be a new one",
    "empty": "the database is to be empty",
    "replace": "it is restored into a new database beside the old one",
    "existing": "",
}


def mode_problems(flags: RestoreFlags, mode: str, *, plain: bool = False) -> list[str]:
    """Return a sentence for each option that conflicts with the restore mode.

    Set `plain` for a plain SQL dump, which itself decides whether it drops, creates or only loads.
    """
    if mode not in MODES:
        return [f"mode must be one of {', '.join(MODES)}."]
    option = "data_only" if flags.data_only else "section"
    problems = []
    if flags.create and mode in ("empty", "existing"):
        problems.append("create: the database already exists. Omit this option.")
    if not plain and mode != "existing" and not flags.restores_definitions:
        problems.append(
            f"{option}: {NO_TABLES_REASONS[mode]}, so there are no tables to load "
            "into; restore as “existing”, or the definitions too."
        )
    if not plain and mode == "existing" and flags.restores_definitions and not (flags.clean or flags.selects):
        problems.append(
            "Into a database that holds data, select tables to restore in place (--table), or choose clean "
            "to drop and recreate every object of the source (--clean)."
        )
    return problems


def format_problems(flags: RestoreFlags, contents: Contents) -> list[str]:
    """Return a sentence for each option that the dump format does not support."""
    given = flags.to_dict()
    if contents.format == "plain":
        names = [field.name for field in RESTORE_FIELDS if field.name in given.keys() - PLAIN_SQL_OPTIONS]
        return [f"{name}: the dump is plain SQL and does as it is written; leave this out." for name in names]
    if contents.format == "tar" and flags.jobs > 1:
        return ["jobs: pg_restore reads a tar archive with one job only."]
    return []
