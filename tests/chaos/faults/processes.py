"""Process faults: signals to a worker process, a client tool, a whole worker or the web server."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random

from tests.chaos.actors import Web, Worker
from tests.chaos.faults.trouble import Fault, FaultCoordinator, FaultNotApplicable
from tests.processes import program

TOOLS = {"pg_dump", "pg_restore", "psql", "pg_dumpall"}
Found = list[tuple[int, str]]  # (pid, description) of each process.


class Processes:
    def __init__(self, troubles: FaultCoordinator, workers: list[Worker], web: Web) -> None:
        self._troubles = troubles
        self._workers = workers
        self._web = web
        self._frozen: set[int] = set()

    def faults(self) -> dict[str, tuple[float, Fault]]:
        whom: dict[str, tuple[float, Callable[[], list[Found]]]] = {
            "supervisor": (1.0, lambda: _each(self._having("supervisor"))),
            "queue_process": (2.0, lambda: _each(self._having("backup", "restore", "migration"))),
            "upkeep": (1.0, lambda: _each(self._having("upkeep"))),
            "tool": (2.0, lambda: _each(self._tools())),
            "worker": (1.5, lambda: [found for worker in self._workers if (found := _named(worker))]),
            "web": (0.7, self._web_processes),
        }
        ways = {"kill": self.kill, "freeze": self.freeze, "terminate": self.terminate}
        found: dict[str, tuple[float, Fault]] = {
            f"{verb}_{name}": (weight, partial(way, find))
            for name, (weight, find) in whom.items()
            for verb, way in ways.items()
        }
        return found | {"hang_up_worker": (1.0, partial(self.hang_up, whom["worker"][1]))}

    def kill(self, find: Callable[[], list[Found]], dice: Random) -> str:
        return self._strike(find, dice, signal.SIGKILL)[0]

    def terminate(self, find: Callable[[], list[Found]], dice: Random) -> str:
        """Send SIGTERM, and sometimes a second one, as an impatient operator would."""
        told, some = self._strike(find, dice, signal.SIGTERM)
        if dice.random() < 0.3:
            self._troubles.last(dice.uniform(0, 3))
            _signal(some, signal.SIGTERM)
        return told

    def hang_up(self, find: Callable[[], list[Found]], dice: Random) -> str:
        return self._strike(find, dice, signal.SIGHUP)[0]

    def freeze(self, find: Callable[[], list[Found]], dice: Random) -> str:
        told, some = self._strike(find, dice, signal.SIGSTOP)
        self._frozen.update(pid for pid, _ in some)
        seconds = dice.choice(
            [dice.uniform(0.5, 3), dice.uniform(5, 12)]
        )  # Either shorter or longer than the heartbeat timeout.
        self._troubles.last(seconds)
        self._thaw([pid for pid, _ in some])
        return f"{told}, for {seconds:.1f} s"

    def heal(self) -> None:
        self._thaw(list(self._frozen))

    def _thaw(self, pids: list[int]) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
            self._frozen.discard(pid)

    def _strike(
        self, find: Callable[[], list[Found]], dice: Random, number: signal.Signals
    ) -> tuple[str, Found]:
        """Wait until `find` returns candidates, then signal all processes of a random one.

        Return a description and the processes that were signalled. Raise if no candidate appears.
        """
        struck = Found()

        def strike() -> bool:
            choice = find()
            struck[:] = _signal(dice.choice(choice), number) if choice else []
            return bool(struck)

        if not self._troubles.wait_for(strike):
            raise FaultNotApplicable("there was no such process")
        return f"bit {struck[0][1]}: {number.name} to {len(struck)} processes", struck

    def _having(self, *roles: str) -> Found:
        return [
            (pid, f"{role} of {worker.name}")
            for worker in self._workers
            for pid, role in worker.roles().items()
            if role in roles
        ]

    def _tools(self) -> Found:
        return [
            (pid, f"{name} of {worker.name}")
            for worker in self._workers
            for pid in worker.pids()
            if (name := program(pid)) in TOOLS
        ]

    def _web_processes(self) -> list[Found]:
        """Return the candidates for a signal: the Gunicorn master, its worker, or both."""
        pids = self._web.pids()
        if len(pids) < 2:
            return []
        master, worker = (pids[0], "web master"), (pids[1], "web worker")
        return [[master], [worker], [worker], [master, worker]]


def _each(found: Found) -> list[Found]:
    return [[one] for one in found]


def _named(worker: Worker) -> Found:
    return [(pid, worker.name) for pid in worker.pids()]


def _signal(some: Found, number: signal.Signals) -> Found:
    """Send the signal and return the processes that still existed."""
    struck = Found()
    for pid, who in some:
        with suppress(ProcessLookupError):
            os.kill(pid, number)
            struck.append((pid, who))
    return struck
