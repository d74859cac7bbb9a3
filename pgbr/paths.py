"""The locations of pgbr's files, in a checkout and in an installed package."""

from __future__ import annotations

import os
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent
# The directory that holds pgbr's top-level packages: the checkout, or site-packages.
ROOT = PACKAGE.parent
# Only the wheel has the templates inside the package, so an editable install counts as a checkout.
INSTALLED = (PACKAGE / "templates").is_dir()
TEMPLATES = (PACKAGE if INSTALLED else ROOT) / "templates"
MANUAL = (PACKAGE if INSTALLED else ROOT) / "docs"


def user_data() -> Path:
    """Return the user's data directory, as the XDG Base Directory Specification defines it."""
    given = Path(os.environ.get("XDG_DATA_HOME", ""))
    return given if given.is_absolute() else Path.home() / ".local" / "share"
