"""Template context for a restore's detail page."""

from __future__ import annotations

import shlex
from pathlib import Path
from typing import Any

from jobs.admin.backup_detail import client_tools
from jobs.admin.registering import register_page
from jobs.admin.restore_forms import IN_WORDS
from jobs.admin.restore_history import shared_context, target_in_words
from jobs.admin.restore_source import Source, restored_in_words, source_of
from jobs.models import BackupJob, RestoreJob, WritingRow
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.restore_flags import PARALLEL_FORMATS, RestoreFlags


def context(restore: RestoreJob) -> dict[str, Any]:
    source = source_of(restore)
    words, line = options(restore, source)
    return {
        "restore": restore,
        "about": f"drill of {restore.database_name}"
        if restore.is_drill
        else target_in_words(restore.database_name, restore.target_name),
        "source": source,
        "mode": IN_WORDS.get(restore.mode, restore.mode),
        "words": words,
        "command": line,
        "register": register_page(restore),
        **shared_context(restore),
    }


def options(restore: RestoreJob, source: Source | None) -> tuple[str, str]:
    """Return the restore's options as a description and as a pg_restore command line.

    The command contains no secrets, because connection settings are passed in the environment.
    """
    try:
        flags = RestoreFlags.from_dict(restore.flags)
    except InvalidFlags as error:
        return f"not valid: {error}", ""
    words = flags.in_words() or _unfiltered(source)
    # An in-place table restore is not a single pg_restore command. With --clean it may fall back to one.
    in_place = (
        restore.keeps_rows and flags.restores_tables_in_place and not (flags.clean and not restore.kept_name)
    )
    if in_place or source is None or source.format not in ("custom", "tar", "directory"):
        return words, ""
    return words, command(restore, flags, source.format)


def _unfiltered(source: Source | None) -> str:
    """Describe a restore without options. The scope of an upload or a deleted backup is not known."""
    if source is not None and isinstance(source.row, BackupJob):
        return restored_in_words(source.row.scope)
    return "the contents of the dump"


def command(restore: WritingRow, flags: RestoreFlags, format: str) -> str:
    """Return the pg_restore command line, without the details that are known only at run time."""
    flags = flags.for_mode(restore.mode)
    single = flags.in_one_transaction(restore.mode)
    try:
        argv = flags.argv(
            client_tools(""),
            source=Path("dump"),
            format=format,
            dbname=restore.target_name,
            list_file=Path("chosen.list") if flags.selects else None,
            jobs=1 if single or format not in PARALLEL_FORMATS else max(flags.jobs, 1),
            single_transaction=single,
        )
    except (InvalidFlags, ValueError):
        return ""
    return shlex.join(argv)
