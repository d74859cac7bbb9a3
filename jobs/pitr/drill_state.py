"""Whether a drill has passed for a server's current state, and whether one was already started for it.

`PitrServer.tested` holds a `State` under each of the keys `PASSED` and `REQUESTED`. Change it only while the
server's row is locked.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, TypedDict

from django.db.models import QuerySet

from jobs.kinds import RECOVERY_DRILL
from jobs.models import QueuedJob
from jobs.models.pitr import BaseBackup, PitrServer
from jobs.pitr.servers import unfinished_jobs
from jobs.pitr.source.source_settings import replay_settings
from jobs.pitr.windows import Chain, chains_of
from jobs.queue.cancel import cancel

PASSED, REQUESTED = "passed", "requested"


class State(TypedDict):
    """The inputs of a recovery to the latest point. `base` is the id of any base backup in its window."""

    base: str
    timeline: int
    settings: dict[str, str]
    recovery_settings: dict[str, str]


def state_of(server: PitrServer, base: BaseBackup, timeline: int, settings: Mapping[str, str]) -> State:
    return State(
        base=str(base.backup_id),
        timeline=timeline,
        settings=replay_settings(settings),
        recovery_settings=server.recovery_settings,
    )


def newest_chain(chains: list[Chain]) -> Chain | None:
    """Return the chain that a drill would replay, or None if there is no window."""
    return next((chain for chain in reversed(chains) if chain.window), None)


def current_state(server: PitrServer, chain: Chain) -> State:
    return state_of(server, chain.bases[-1], chain.run.timeline, server.source_settings)


def is_tested(server: PitrServer, chains: list[Chain] | None = None) -> bool:
    """Return whether a drill has passed for the newest window and current settings, and none failed since.

    `chains` is the result of `chains_of`, if known.
    """
    if not (passed := server.tested.get(PASSED)):
        return False
    chain = newest_chain(chains_of(server) if chains is None else chains)
    return chain is not None and is_in_window(passed, chain) and has_same_setup(passed, server, chain)


def is_in_window(state: State, chain: Chain) -> bool:
    return any(str(base.backup_id) == state["base"] for base in chain.bases)


def has_same_setup(state: State, server: PitrServer, chain: Chain) -> bool:
    """Compare all but the window. The source's settings are unknown for an imported server."""
    now = current_state(server, chain)
    return (
        state["timeline"] == now["timeline"]
        and state["recovery_settings"] == now["recovery_settings"]
        and now["settings"] in ({}, state["settings"])
    )


def save_states(server: PitrServer, states: Mapping[str, State | None]) -> None:
    """Change some of the recorded states. None removes one."""
    row = PitrServer.objects.filter(pk=server.pk)
    for stored in row.select_for_update(no_key=True).values_list("tested", flat=True):
        merged: dict[str, Any] = {**stored, **states}
        server.tested = {key: state for key, state in merged.items() if state}
        row.update(tested=server.tested)


def follow_base_backups(server: PitrServer, chain: Chain) -> None:
    """Move the recorded states to the newest base backup of their window, before theirs expires."""
    newest = str(chain.bases[-1].backup_id)
    moved = {
        key: state | {"base": newest}
        for key, state in server.tested.items()
        if state["base"] != newest and is_in_window(state, chain)
    }
    if moved:
        save_states(server, moved)


def automatic_drills(server: PitrServer) -> QuerySet[QueuedJob]:
    """Return the server's unfinished drills that no user asked for."""
    return unfinished_jobs(server).filter(kind=RECOVERY_DRILL, payload__scheduled=True)


def cancel_automatic_drills(server: PitrServer, reason: str) -> None:
    """Cancel the drills that no user asked for. One is requested again if the server is enabled later."""
    for job_id in automatic_drills(server).values_list("id", flat=True):
        cancel(job_id, reason)
        save_states(server, {REQUESTED: None})
