"""Seeded random user actions and faults, after which nothing may be lost, duplicated or left over."""

from __future__ import annotations

import os
import re
import time
from collections import Counter
from collections.abc import Callable, Mapping
from pathlib import Path
from random import Random

import pytest
from django.contrib.auth.models import User
from django.db import connection

from jobs.models import BackupJob, MigrationJob, RestoreJob
from tests.chaos.chronicle import Chronicle
from tests.chaos.flows.scene import scene
from tests.chaos.invariants import Invariants
from tests.chaos.live import Live
from tests.chaos.people import People
from tests.chaos.runner import Runner, service
from tests.chaos.stage import Stage
from tests.chaos.timetable import plan
from tests.chaos.watching import Watch
from tests.hasty import hurry
from tests.seeds import SEED
from tests.workers import CHECKOUT, database_url

pytestmark = [pytest.mark.chaos, pytest.mark.django_db(transaction=True)]

ID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
SECONDS = float(os.environ.get("CHAOS_SECONDS") or 600)
ONLY = os.environ.get("CHAOS_ONLY", "").split()  # The names of the faults to inject. Default: all.


def test_all_invariants_hold_after_random_user_actions_and_random_faults(
    user: User, other_user: User, tmp_path: Path
) -> None:
    hurry()
    chronicle = Chronicle(SEED, SECONDS)
    print(f"\n{chronicle.command()}", flush=True)
    stage = Stage(tmp_path, chronicle, user, other_user)
    try:
        _play(stage, chronicle)
    except BaseException:
        kept = CHECKOUT / "var" / "chaos" / f"{SEED}-{int(time.time())}"
        print(chronicle.story(), f"The logs are in {kept}.", sep="\n", flush=True)
        stage.keep_logs(kept)
        raise
    finally:
        connection.close()  # it may have died with the server
        print(chronicle.table(), "", *status_summary(), sep="\n", flush=True)
        (tmp_path / "story.txt").write_text(chronicle.story())
        stage.close()


def _play(stage: Stage, chronicle: Chronicle) -> None:
    scenery = scene(stage, SEED)
    people = People(scenery)
    stage.up()
    people.start()
    live = Live(people.browser, [stage.user, stage.other], database_url())
    chronicle.begin()
    runner = Runner(chronicle, _does(stage.faults), _does(people.acts))
    events = plan(SEED, SECONDS, _weights(_some(stage.faults)), _weights(people.acts))
    with Watch(scenery, live) as watch, service(stage.fill):
        runner.play(events, stage.heal)
        people.stop()
        Invariants(scenery, watch, SEED).check()


def status_summary() -> list[str]:
    """Return the counts of final job statuses, with the most frequent errors."""
    found = list[str]()
    for kind in (BackupJob, RestoreJob, MigrationJob):
        rows = kind._default_manager.values_list("status", "error")
        ends = Counter((status, ID.sub("...", error or "")[:150]) for status, error in rows)
        found += [f"{kind.__name__:<12} {n:>4} {' '.join(end)}" for end, n in ends.most_common(12)]
    proofs = Counter(RestoreJob.objects.filter(mode="drill").values_list("proof", flat=True))
    return found + [f"{'drills':<12} {n:>4} {proof or 'could not tell'}" for proof, n in proofs.items()]


Choice = Mapping[str, tuple[float, Callable[[Random], str]]]


def _weights(choice: Choice) -> dict[str, float]:
    return {name: weight for name, (weight, _) in choice.items()}


def _some(faults: Choice) -> Choice:
    return {name: fault for name, fault in faults.items() if not ONLY or name in ONLY}


def _does(choice: Choice) -> dict[str, Callable[[Random], str]]:
    return {name: does for name, (_, does) in choice.items()}
