"""Template context for a migration's detail page."""

from __future__ import annotations

import shlex
from dataclasses import replace
from pathlib import Path
from typing import Any

from jobs.admin.backup_detail import client_tools
from jobs.admin.migration_forms import WAYS
from jobs.admin.registering import register_page
from jobs.admin.restore_detail import command
from jobs.admin.restore_forms import IN_WORDS
from jobs.admin.restore_history import shared_context, target_in_words
from jobs.admin.restore_source import restored_in_words
from jobs.models import MigrationJob
from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.flags import DumpFlags
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.scope import scope_of
from jobs.recording import between


def context(migration: MigrationJob) -> dict[str, Any]:
    flags = migration.flags if isinstance(migration.flags, dict) else {}
    staged = flags.get("staged") is True
    return {
        "migration": migration,
        "about": ends_in_words(migration),
        "mode": IN_WORDS.get(migration.mode, migration.mode),
        "way": WAYS["staged" if staged else "stream"],
        "dump_words": _in_words(DumpFlags, flags.get("dump")),
        "restore_words": _in_words(RestoreFlags, flags.get("restore"), flags.get("dump")),
        "dump_command": _dump_command(flags.get("dump"), staged),
        "restore_command": _restore_command(migration, flags.get("restore"), staged),
        "register": register_page(migration),
        **shared_context(migration),
    }


def ends_in_words(migration: MigrationJob) -> str:
    """Describe the source and target, such as "shop → shop2 (shop_copy)"."""
    target = target_in_words(migration.target_database_name, migration.target_name)
    return between(migration.source_database_name, target)


def _in_words(kind: type[DumpFlags] | type[RestoreFlags], values: Any, dump: Any = None) -> str:
    try:
        flags = kind.from_dict(values or {})
    except InvalidFlags as error:
        return f"not valid: {error}"
    return flags.in_words() or restored_in_words(scope_of(dump))


def _dump_command(values: Any, staged: bool) -> str:
    """Return the pg_dump command line, or "" if the flags are invalid.

    It contains no secrets, because connection settings are passed in the environment.
    """
    try:
        flags = DumpFlags.from_dict(values or {})
        sent = replace(flags, format="directory" if staged else "custom", compress="" if staged else "none")
        return shlex.join(sent.argv(client_tools(""), Path("dump") if staged else None))
    except InvalidFlags:
        return ""


def _restore_command(migration: MigrationJob, values: Any, staged: bool) -> str:
    try:
        flags = RestoreFlags.from_dict(values or {})
    except InvalidFlags:
        return ""
    return command(migration, flags, "directory" if staged else "custom")
