"""Finds what differs between a commit and the working tree, including files that Git does not track yet."""

from __future__ import annotations

import re
import subprocess
from dataclasses import dataclass, replace
from difflib import SequenceMatcher
from functools import cache
from pathlib import Path

import pytest

BASE = "tests/base.txt"
PRODUCT = ("pgbr/", "jobs/", "schedules/", "dashboard/", "templates/")


@dataclass(frozen=True)
class Change:
    """A file's text before and after. A file that does not exist has no text."""

    path: str
    old: str
    new: str
    # For each commit that wrote a changed line, the names of the tests that it added or edited.
    companions: tuple[frozenset[str], ...] = ()

    def hunks(self) -> list[tuple[int, ...]]:
        """Return the start and end of each difference in the old lines, and then in the new ones."""
        matcher = SequenceMatcher(None, self.old.split("\n"), self.new.split("\n"))
        return [opcode[1:] for opcode in matcher.get_opcodes() if opcode[0] != "equal"]


def git(root: Path, *arguments: str) -> str:
    result = subprocess.run(["git", *arguments], cwd=root, capture_output=True, check=True)
    return result.stdout.decode(errors="replace")


def list_files(root: Path, *kinds: str) -> list[str]:
    return sorted(git(root, "ls-files", "-z", "--exclude-standard", *kinds).split("\0")[:-1])


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8-sig", errors="replace") if path.is_file() else ""


def resolve(root: Path, since: str | None) -> str:
    """Return the hash of the commit `since`, which defaults to the one in `tests/base.txt`."""
    origin = "SINCE" if since else BASE
    since = since or read(root / BASE).strip()
    if "\0" in since:
        raise pytest.UsageError(f"{BASE} is in UTF-16. Save it as UTF-8.")
    try:
        return git(root, "rev-parse", "--verify", "--end-of-options", f"{since}^{{commit}}").strip()
    except (OSError, subprocess.CalledProcessError) as error:
        raise pytest.UsageError(
            f"Git cannot find the commit {since!r} from {origin}. `git merge-base HEAD origin/main` prints "
            "the last merged one. In a shallow clone, run `git fetch --unshallow`. "
            "Without Git, run `make test`."
        ) from error


@cache
def tests_edited_in(root: Path, commit: str) -> frozenset[str]:
    patch = git(root, "diff-tree", "--unified=0", "--find-renames=100%", commit, "--", "tests")
    # "+def test_a():" is a new test, and "@@ -7 +7 @@ def test_a():" starts an edit inside one.
    return frozenset(re.findall(r"^(?:\+|@@.*@@ )def (test_\w+)", patch, re.MULTILINE))


def with_companions(root: Path, commit: str, old_path: str, change: Change) -> Change:
    """Add the tests that came with the changed lines. A fix's test is the one that notices its loss."""
    last = change.old.removesuffix("\n").count("\n") + 1
    ranges = [f"-L{min(start + 1, last)},+{max(1, end - start)}" for start, end, *_ in change.hunks()]
    if not (change.old and ranges and change.path.startswith(PRODUCT)):
        return change
    blame = git(root, "blame", "--incremental", *ranges, commit, "--", old_path)
    origins = sorted(set(re.findall(r"^[0-9a-f]{40,}", blame, re.MULTILINE)))
    return replace(change, companions=tuple(tests_edited_in(root, origin) for origin in origins))


def since(root: Path, commit: str) -> list[Change]:
    changes = [Change(path, "", read(root / path)) for path in list_files(root, "--others")]
    listing = git(root, "diff", "--name-status", "--find-renames", "-z", commit, "--")
    fields = iter(listing.split("\0")[:-1])  # M, a.py, R095, old.py, new.py
    for status in fields:
        old_path = next(fields)
        path = next(fields) if status.startswith("R") else old_path
        old = "" if status == "A" else git(root, "show", f"{commit}:{old_path}")
        changes.append(with_companions(root, commit, old_path, Change(path, old, read(root / path))))
    changes = [change for change in changes if change.path != BASE]
    return sorted(changes, key=lambda change: change.path)
