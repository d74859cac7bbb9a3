"""A chaos run with random user actions and no faults, after which every invariant must hold."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from django.contrib.auth.models import User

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
from tests.workers import database_url

pytestmark = [pytest.mark.chaos, pytest.mark.django_db(transaction=True)]

SECONDS, SEED = float(os.environ.get("CALM_SECONDS") or 40), 1


def test_all_invariants_hold_after_random_user_actions_without_faults(
    user: User, other_user: User, tmp_path: Path
) -> None:
    hurry()
    chronicle = Chronicle(SEED, SECONDS)
    stage = Stage(tmp_path, chronicle, user, other_user)
    try:
        people = People(scene(stage, SEED))
        stage.up()
        people.start()
        chronicle.begin()
        acts = {name: does for name, (_, does) in people.acts.items()}
        weights = {name: weight for name, (weight, _) in people.acts.items()}
        live = Live(people.browser, [user, other_user], database_url())
        with service(stage.fill), Watch(people.scene, live) as watch:
            Runner(chronicle, {}, acts).play(plan(SEED, SECONDS, {}, weights), stage.heal)
            people.stop()
            Invariants(people.scene, watch, SEED).check()
    finally:
        stage.close()
        print(chronicle.story(), flush=True)
        print(chronicle.table(), flush=True)
