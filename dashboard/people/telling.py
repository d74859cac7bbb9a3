"""Descriptions of an ownership transfer, for its confirmation page."""

from __future__ import annotations

from django.contrib.auth.models import User

from dashboard.people.handover import Preview
from dashboard.people.scope import Scope
from jobs.processors.finding import listed

NOTHING_STOPS = "Schedules go on as they are, jobs that run go on running, and no backup is touched."


def steps(scope: Scope, new: User, found: Preview) -> list[str]:
    old, name = scope.old.get_username(), new.get_username()
    moved = found.moved
    counted = [_counted(kind, count) for kind, count in moved.counts.items() if count]
    what = f"What {old} owns" if scope.is_everything else listed(_names(scope))
    lines = [f"{what} becomes {name}'s: {listed_in_order(counted)}." if counted else f"{old} owns nothing."]
    lines += [f"The {kind} {before} is called {after} then." for kind, before, after in moved.renamed]
    lines += [
        f"Backups lie in {storage}, where others of {old} lie, too: {name} gets an entry of its own for that "
        "place, with the same keys, which nobody can read."
        for storage in moved.shared
    ]
    lines += [
        f"New databases that are found through {database} get no copy of a schedule any more."
        for database in moved.unwatched
    ]
    return [*lines, NOTHING_STOPS] if counted else lines


def kept(scope: Scope) -> list[str]:
    if scope.is_everything:
        return ["Both see in the activity what was handed over."]
    old = scope.old.get_username()
    return [
        f"Everything else stays {old}'s: its uploads, other databases, and the storages that these need.",
        "Both see in the activity what was handed over.",
    ]


def listed_in_order(words: list[str]) -> str:
    return ", ".join(words[:-1]) + (" and " if len(words) > 1 else "") + "".join(words[-1:])


def _names(scope: Scope) -> list[str]:
    return list(scope.databases().values_list("name", flat=True))


def _counted(kinds: str, count: int) -> str:
    return f"{count:,} {kinds}" if count != 1 else f"1 {kinds.removesuffix('s')}"
