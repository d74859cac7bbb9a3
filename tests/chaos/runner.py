"""Execution of a timetable: faults and user actions in threads, alongside a service manager."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from random import Random

import psycopg
from django.db import connections

from tests.chaos.chronicle import Chronicle
from tests.chaos.faults.trouble import FaultNotApplicable
from tests.chaos.timetable import Event

PEOPLE = 6  # The number of concurrent user actions.
WAITING = 8  # The number of actions that may wait for a free thread.
FAULTS = 64  # Enough threads that no fault waits for another.
SERVICE_SECONDS = 0.5

Does = Callable[[Random], str]


class Runner:
    """An executor for planned faults and actions.

    `play` re-raises their exceptions. A fault or action that hits an outage reports it as its outcome instead
    of raising.
    """

    def __init__(self, chronicle: Chronicle, faults: dict[str, Does], acts: dict[str, Does]) -> None:
        self._chronicle = chronicle
        self._does = {"fault": faults, "act": acts}
        self._waiting = threading.Semaphore(PEOPLE + WAITING)

    def play(self, events: list[Event], heal: Callable[[], None]) -> None:
        """Start each event at its time, then call `heal` and wait for those still running."""
        done = list[Future[None]]()
        with ThreadPoolExecutor(FAULTS) as faults, ThreadPoolExecutor(PEOPLE) as people:
            for event in events:
                time.sleep(max(0, event.at - self._chronicle.now))
                if event.kind == "fault":
                    done.append(faults.submit(self._do, event))
                elif self._waiting.acquire(blocking=False):
                    done.append(people.submit(self._act, event))
                else:
                    self._chronicle.note("act", event.name, "nobody had time")
            heal()
        for each in done:
            each.result()

    def _act(self, event: Event) -> None:
        try:
            self._do(event)
        finally:
            self._waiting.release()
            connections.close_all()

    def _do(self, event: Event) -> None:
        try:
            told = self._does[event.kind][event.name](event.dice)
        except FaultNotApplicable as error:
            told = f"not now: {error}"
        except psycopg.OperationalError as error:
            if event.kind == "act":
                raise
            told = f"not now: another trouble was in its way: {str(error).splitlines()[0]}"
        except BaseException as error:
            self._chronicle.note(event.kind, event.name, f"broke: {error!r}")
            raise
        self._chronicle.note(event.kind, event.name, told)


@contextmanager
def service(fill: Callable[[], None]) -> Iterator[None]:
    """Call `fill` periodically while the block runs, as a service manager restarts processes."""
    over = threading.Event()

    def look() -> None:
        while not over.wait(SERVICE_SECONDS):
            fill()

    thread = threading.Thread(target=look, daemon=True)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()
