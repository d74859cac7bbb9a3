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
    target_exists = mode in ("empty", "existing")
    rules = (
        (
            flags.create and target_exists,
            "create: the database already exists. Omit this option.",
        ),
        (
            not plain and mode != "existing" and not flags.restores_definitions,
            f"{_rows_only_option(flags)}: {NO_TABLES_REASONS[mode]}, so there are no tables to load "
            "into; restore as "
            "“existing”, or the definitions too.",
        ),
        (
            not plain and mode == "existing" and flags.restores_definitions
            and not (flags.clean or flags.selects),
            "Into a database that holds data, select tables to restore in place (--table), or choose clean "
            "to drop and recreate every object of the source (--clean).",
        ),
    )  # fmt: skip
    return [message for broken, message in rules if broken]


def format_problems(flags: RestoreFlags, contents: Contents) -> list[str]:
    """Return a sentence for each option that the dump format does not support."""
    given = flags.to_dict()
    if contents.format == "plain":
        names = [field.name for field in RESTORE_FIELDS if field.name in given.keys() - PLAIN_SQL_OPTIONS]
        return [f"{name}: the dump is plain SQL and does as it is written; leave this out." for name in names]
    if contents.format == "tar" and flags.jobs > 1:
        return ["jobs: pg_restore reads a tar archive with one job only."]
    return []


def _rows_only_option(flags: RestoreFlags) -> str:
    return "data_only" if flags.data_only else "section"
