"""The invariants that must hold after a chaos run, once faults and activity have ended.

All of them are checked before the test fails.
"""

from __future__ import annotations

import random
import time
from collections.abc import Iterable, Iterator
from datetime import timedelta

import psycopg
from django.db import connection
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.models import QueuedJob
from tests.chaos.autopsy import autopsy
from tests.chaos.flows.scene import Scene
from tests.chaos.proofs import jobs, leftovers, stored, targets
from tests.chaos.servers import direct
from tests.chaos.watching import Watch
from tests.waiting import until

MOST_SHOWN = 40
PATIENCE = 240.0
# Seconds within which a stale job must have been reaped, even on an overloaded machine.
STARVED = 30.0


class Invariants:
    """The final checks of a chaos run.

    Call `check` after the stage has been healed and all user actions and writes to the sources have stopped.
    The workers, the web server and `watch` must still be running.
    """

    def __init__(self, scene: Scene, watch: Watch, seed: int) -> None:
        self.scene, self.watch = scene, watch
        self._dice = random.Random(f"{seed}/invariants")  # noqa: S311  # Reproducible, not secret.

    def check(self) -> None:
        """Run all checks and raise an `AssertionError` that lists the violations."""
        connection.close()  # A server restart may have broken the connection.
        trouble = []
        for proof in (
            self._quiet, self._restorable, self._jobs, self._stored, self._targets, self._leftovers,
            self._live, self._watched, self._told,
        ):  # fmt: skip
            found = _all_of(proof())
            self.scene.stage.chronicle.note("check", proof.__name__.strip("_"), _in_brief(found))
            trouble += found
        if trouble and not _all_ended():
            for line in autopsy(self.scene):
                self.scene.stage.chronicle.note("check", "autopsy", line)
        assert not trouble, "\n".join([f"{len(trouble)} do not hold:", *trouble[:MOST_SHOWN]])

    def _quiet(self) -> Iterator[str]:
        """Wait for all jobs and copies to finish, and yield a message for those that do not.

        After the heartbeat timeout, every job must either be finished or be claimed by a live worker.
        """
        orphans = set[str]()
        began = time.monotonic()

        def all_ended() -> bool:
            if time.monotonic() - began > STARVED:
                orphans.update(_stale_jobs())
            return _all_ended()

        try:
            until(all_ended, "every job has ended", seconds=PATIENCE)
        except AssertionError as error:
            yield str(error)
        yield from orphans
        try:
            # Allow two rounds of the slow upkeep tasks.
            until(stored.settled, "copies are made and deleted", seconds=150)
        except AssertionError as error:
            yield f"{error}: {stored.unsettled()}"

    def _restorable(self) -> Iterable[str]:
        return targets.restorable(self.scene, self._dice)

    def _jobs(self) -> Iterator[str]:
        with direct() as session:
            found = jobs.jobs(session)
            yield from jobs.lost_or_undecided(self.scene, found)
            yield from jobs.invalid_timelines(found)
            yield from jobs.slots(self.scene, session)

    def _stored(self) -> Iterator[str]:
        yield from stored.objects(self.scene)
        yield from stored.damaged(self.scene)
        yield from stored.false_alarms()
        yield from stored.schedules_without_backups(self.scene)

    def _targets(self) -> Iterable[str]:
        return targets.inconsistent_targets(self.scene)

    def _leftovers(self) -> Iterable[str]:
        return leftovers.left(self.scene)

    def _live(self) -> Iterator[str]:
        for page in self.watch.live.pages:

            def differences() -> list[str]:
                with direct() as session:
                    return page.differences(session)  # noqa: B023

            yield from leftovers.remaining_after_wait(differences)
            with direct() as session:
                yield from page.strangers(session, self.scene.forgotten)
            if not page.streams or (page.user == self.scene.stage.user and not page.heard):
                yield f"{page.user} had {page.streams} streams and heard of {len(page.heard)} jobs"

    def _watched(self) -> Iterator[str]:
        with direct() as session:
            yield from self.watch.trouble(session)
        if len(self.watch.looks) != 1 + len(self.scene.stage.servers):
            yield f"not everybody looked: {sorted(self.watch.looks.values())}"
        yield from self.scene.broken

    def _told(self) -> Iterator[str]:
        with direct() as session:
            yield from leftovers.leaked_secrets_and_bugs(self.scene, session)


def _all_of(proof: Iterable[str]) -> list[str]:
    """Return the violations that a check yields, plus the error if the check itself fails."""
    found: list[str] = []
    try:
        found.extend(proof)
    except (AssertionError, psycopg.Error, Error) as error:
        found.append(f"it broke off: {error!r}")
    return found


def _stale_jobs() -> Iterator[str]:
    held = QueuedJob.objects.filter(status="active", heartbeat_at__lt=Now() - timedelta(seconds=STARVED))
    yield from (f"job {job.pk} is held by {job.locked_by}, who is silent" for job in held)


def _all_ended() -> bool:
    """Make all pending retries due now, and return whether every job has finished."""
    unfinished = QueuedJob.objects.filter(status__in=["pending", "active"])
    unfinished.filter(status="pending", run_at__gt=Now()).update(run_at=Now())
    return not unfinished.exists()


def _in_brief(found: list[str]) -> str:
    return "holds" if not found else f"fails: {len(found)}: {found[0]}"
