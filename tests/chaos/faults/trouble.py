"""Coordination of faults: one at a time per component, ended early when the run is healed."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager
from random import Random

from tests.proxy import Proxy

# A fault blocks for as long as it lasts and returns a description of what it affected. It raises an error if
# it could not take effect.
Fault = Callable[[Random], str]
PATIENCE = 10.0  # Seconds that a fault waits for an unaffected component, and then for something to affect.
LONG_PATIENCE = 60.0  # The same, for faults that block nothing while they wait.


class FaultNotApplicable(Exception):
    """The fault would have had no effect, or its component already has another fault."""


class FaultCoordinator:
    """State shared by all faults of a run. Setting `over` ends the faults in progress."""

    def __init__(self) -> None:
        self.over = threading.Event()
        self._locks: defaultdict[Hashable, threading.Lock] = defaultdict(threading.Lock)

    @contextmanager
    def alone[Subject: Hashable](
        self,
        choice: Mapping[str, Subject],
        dice: Random,
        *,
        ready: Callable[[Subject], bool] = lambda _: True,
    ) -> Iterator[tuple[str, Subject]]:
        """Reserve a random component of `choice` that has no other fault; yield its name and value.

        Raise `FaultNotApplicable` if none becomes available.
        """
        taken = list[str]()

        def take() -> bool:
            for name in dice.sample(list(choice), len(choice)):
                if ready(choice[name]) and self._locks[choice[name]].acquire(blocking=False):
                    taken.append(name)
                    return True
            return False

        if not self.wait_for(take):
            raise FaultNotApplicable(f"too much trouble, or nobody there: {', '.join(choice)}")
        try:
            yield taken[0], choice[taken[0]]
        finally:
            self._locks[choice[taken[0]]].release()

    def none(self) -> bool:
        """Return whether all faults have ended."""
        return not any(lock.locked() for lock in list(self._locks.values()))

    def last(self, seconds: float) -> None:
        """Sleep for `seconds`, or until `over` is set."""
        self.over.wait(seconds)

    def wait_for(self, happened: Callable[[], bool], seconds: float = PATIENCE) -> bool:
        """Poll `happened` and return whether it became true within `seconds` and before `over`."""
        deadline = time.monotonic() + seconds
        while not self.over.is_set():
            if happened():
                return True
            if time.monotonic() > deadline or self.over.wait(0.05):
                break
        return False

    def lasting(
        self,
        choice: Mapping[str, Proxy],
        dice: Random,
        bite: str,
        order: Callable[[Proxy], object],
        seconds: float,
    ) -> str:
        """Apply a fault to one proxy for `seconds`, then restore normal traffic."""
        with self.alone(choice, dice, ready=lambda proxy: proxy.open > 0) as (name, proxy):
            before = proxy.bites[bite]
            order(proxy)
            self.last(seconds)
            proxy.flow()
            return _describe_effect(name, bite, proxy.bites[bite] - before)

    def once(
        self, choice: Mapping[str, Proxy], dice: Random, bite: str, order: Callable[[Proxy], object]
    ) -> str:
        """Arm a one-time fault on a proxy and wait for it to trigger. Other faults may overlap it."""
        orders = {name: (proxy, bite) for name, proxy in choice.items()}
        with self.alone(orders, dice) as (name, (proxy, _)):
            before = proxy.bites[bite]
            order(proxy)
            self.wait_for(lambda: proxy.bites[bite] > before, LONG_PATIENCE)
            return _describe_effect(name, bite, proxy.bites[bite] - before)


def _describe_effect(name: str, bite: str, times: int) -> str:
    if not times:
        raise FaultNotApplicable(f"nobody came by {name}")
    return f"bit {name}: {bite} {times} times"
