"""Finds what differs between a commit and the working tree, including files that Git does not track yet."""

from __future__ import annotations

import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest


@dataclass(frozen=True)
class Change:
    """A file's text before and after. A file that does not exist has no text."""

    path: str
    old: str
    new: str


def git(root: Path, *arguments: str) -> str:
    result = subprocess.run(["git", *arguments], cwd=root, capture_output=True, check=True)
    return result.stdout.decode(errors="replace")


def list_files(root: Path, *kinds: str) -> list[str]:
    return sorted(git(root, "ls-files", "-z", "--exclude-standard", *kinds).split("\0")[:-1])


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8-sig", errors="replace") if path.is_file() else ""


def resolve(root: Path, since: str | None) -> str:
    """Return the hash of the commit `since`, which defaults to the one in `tests/base.txt`."""
    since = since or read(root / "tests/base.txt").strip()
    try:
        return git(root, "rev-parse", "--verify", "--end-of-options", f"{since}^{{commit}}").strip()
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        raise pytest.UsageError(
            f"Git cannot find the commit {since!r}. Correct SINCE or tests/base.txt, or run "
            "`git fetch --unshallow` in a shallow clone. Without Git, run `make test`."
        ) from error


def since(root: Path, commit: str) -> list[Change]:
    changes = [Change(path, "", read(root / path)) for path in list_files(root, "--others")]
    listing = git(root, "diff", "--name-status", "--find-renames", "-z", commit, "--")
    fields = iter(listing.split("\0")[:-1])  # M, a.py, R095, old.py, new.py
    for status in fields:
        old_path = next(fields)
        path = next(fields) if status.startswith("R") else old_path
        old = "" if status == "A" else git(root, "show", f"{commit}:{old_path}")
        changes.append(Change(path, old, read(root / path)))
    return sorted(changes, key=lambda change: change.path)
