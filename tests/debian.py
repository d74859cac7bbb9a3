"""Locates the Debian programs that the tests use to validate the files that pgbr ships."""

from __future__ import annotations

import os
import shutil

import pytest


def program(name: str, package: str) -> str:
    """Return the program's path, or skip the test if it is not installed.

    CI has all of these programs; `.ci/run` fails if one is missing.
    """
    path = shutil.which(name, path=f"{os.environ.get('PATH', os.defpath)}:/usr/sbin")
    if path is None:
        pytest.skip(f"{name} is not installed (Debian: the package {package})")
    return path
