"""What has to hold once a run is over: healed, and quiet. All of it is looked at before it fails."""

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
# Seconds after which a stale job must have been taken back, on a machine where nobody gets a turn for long.
STARVED = 30.0


class Invariants:
    """`check` after the stage was healed, nobody does anything any more, and the sources have stopped. The
    workers and the web server still run, and `watch` still looks."""

    def __init__(self, scene: Scene, watch: Watch, seed: int) -> None:
        self.scene, self.watch = scene, watch
        self._dice = random.Random(f"{seed}/invariants")  # noqa: S311 - to be repeated, not to be secret

    def check(self) -> None:
        """Fails with all that does not hold."""
        connection.close()  # it may have died with the server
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
        """Within the stale limit every job has its verdict, or is held by a worker that lives."""
        orphans = set[str]()
        began = time.monotonic()

        def all_ended() -> bool:
            if time.monotonic() - began > STARVED:
                orphans.update(_held_by_nobody())
            return _all_ended()

        try:
            until(all_ended, "every job has ended", seconds=PATIENCE)
        except AssertionError as error:
            yield str(error)
        yield from orphans
        try:
            until(stored.settled, "copies are made and deleted", seconds=150)  # two rounds of the slow duties
        except AssertionError as error:
            yield f"{error}: {stored.unsettled()}"

    def _restorable(self) -> Iterable[str]:
        return targets.restorable(self.scene, self._dice)

    def _jobs(self) -> Iterator[str]:
        with direct() as session:
            found = jobs.jobs(session)
            yield from jobs.lost_or_undecided(self.scene, found)
            yield from jobs.run_twice_in_silence(found)
            yield from jobs.slots(self.scene, session)

    def _stored(self) -> Iterator[str]:
        yield from stored.objects(self.scene)
        yield from stored.damaged(self.scene)
        yield from stored.false_alarms()
        yield from stored.schedules_without(self.scene)

    def _targets(self) -> Iterable[str]:
        return targets.whole(self.scene)

    def _leftovers(self) -> Iterable[str]:
        return leftovers.left(self.scene)

    def _live(self) -> Iterator[str]:
        for page in self.watch.live.pages:

            def differences() -> list[str]:
                with direct() as session:
                    return page.differences(session)  # noqa: B023

            yield from leftovers.still(differences)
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
            yield from leftovers.told(self.scene, session)


def _all_of(proof: Iterable[str]) -> list[str]:
    """Also what it found before it broke off."""
    found: list[str] = []
    try:
        found.extend(proof)
    except (AssertionError, psycopg.Error, Error) as error:
        found.append(f"it broke off: {error!r}")
    return found


def _held_by_nobody() -> Iterator[str]:
    held = QueuedJob.objects.filter(status="active", heartbeat_at__lt=Now() - timedelta(seconds=STARVED))
    yield from (f"job {job.pk} is held by {job.locked_by}, who is silent" for job in held)


def _all_ended() -> bool:
    """What waits for its next try has it now."""
    unfinished = QueuedJob.objects.filter(status__in=["pending", "active"])
    unfinished.filter(status="pending", run_at__gt=Now()).update(run_at=Now())
    return not unfinished.exists()


def _in_brief(found: list[str]) -> str:
    return "holds" if not found else f"fails: {len(found)}: {found[0]}"
