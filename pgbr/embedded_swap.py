"""The crash-safe switch to the new data directory at the end of an embedded server upgrade.

  upgrade/           the new server while it is being built, next to the data directory
  upgrade/complete   written when the copy is finished; holds the old directory's new name

Until the `complete` file exists, the old data is authoritative and the upgrade directory is discarded. After
that the new data is authoritative, and the next process to start the server finishes any remaining renames.
"""

from __future__ import annotations

import shutil
from datetime import UTC, datetime
from pathlib import Path

from . import postmaster
from .accounts import Account
from .embedded_home import Config, write_private


def place(config: Config) -> Path:
    return config.folder / "upgrade"


def is_begun(config: Config) -> bool:
    return place(config).exists()


def discard(config: Config, account: Account | None) -> None:
    """Terminate the server of an interrupted upgrade and delete its files."""
    postmaster.clear_leftovers(place(config) / "data", place(config) / "run", account)
    shutil.rmtree(place(config))


def complete(config: Config) -> Path:
    """Commit the upgrade and swap the data directories. Return the path of the retained old one."""
    stem = f"data-{config.major()}-{datetime.now(UTC):%Y-%m-%d}"
    names = [stem, *(f"{stem}-{number}" for number in range(2, 1000))]
    kept = next(config.folder / name for name in names if not (config.folder / name).exists())
    write_private(config, place(config) / "complete", kept.name)
    finish(config)
    return kept


def finish(config: Config) -> None:
    """Move a committed upgrade's data directory into place. Do nothing if there is none."""
    try:
        kept = config.folder / (place(config) / "complete").read_text(encoding="utf-8")
    except FileNotFoundError:
        return
    made = place(config) / "data"
    if made.exists():
        if not kept.exists():
            config.data.rename(kept)
        made.rename(config.data)
    shutil.rmtree(place(config))
