"""The crash-safe switch to the new data directory at the end of an embedded server upgrade.

  upgrade/           the new server while it is being built, next to the data directory
  upgrade/complete   written when the copy is finished; holds the old directory's new name

Until the `complete` file exists, the old data is authoritative and the upgrade directory is discarded.
After that the new data is authoritative, and the next process to start the server finishes any remaining
renames.
"""

from __future__ import annotations

import shutil
from datetime import UTC, datetime
from pathlib import Path

from pgbr.embedded.home import Config, write_private
from pgbr.postgres.servers import postmaster
from pgbr.postgres.servers.cluster import fsync_directory
from pgbr.postgres.servers.os_user import Account
from pgbr.util.files import exists


def upgrade_dir(config: Config) -> Path:
    return config.folder / "upgrade"


def is_in_progress(config: Config) -> bool:
    return upgrade_dir(config).exists()


def discard(config: Config, account: Account | None) -> None:
    """Terminate the server of an interrupted upgrade and delete its files."""
    postmaster.clear_leftovers(upgrade_dir(config) / "data", upgrade_dir(config) / "run", account)
    shutil.rmtree(upgrade_dir(config))


def commit_upgrade(config: Config) -> Path:
    """Commit the upgrade and swap the data directories. Return the path of the retained old one."""
    stem = f"data-{config.major()}-{datetime.now(UTC):%Y-%m-%d}"
    names = [stem, *(f"{stem}-{number}" for number in range(2, 1000))]
    old_data = next(config.folder / name for name in names if not exists(config.folder / name))
    write_private(config, upgrade_dir(config) / "complete", old_data.name)
    finish_swap(config)
    return old_data


def finish_swap(config: Config) -> None:
    """Move a committed upgrade's data directory into place. Do nothing if there is none."""
    try:
        old_data = config.folder / (upgrade_dir(config) / "complete").read_text(encoding="utf-8")
    except FileNotFoundError:
        return
    new_data = upgrade_dir(config) / "data"
    if exists(new_data):
        # The commit must be on disk before the old data moves.
        fsync_directory(upgrade_dir(config))
        fsync_directory(config.folder)
        if not exists(old_data):
            config.data.rename(old_data)
            fsync_directory(config.folder)
        new_data.rename(config.data)
    # The renames must be on disk before `complete` is deleted, or the next start could discard the new data.
    fsync_directory(config.folder)
    fsync_directory(upgrade_dir(config))
    shutil.rmtree(upgrade_dir(config))
