"""Hooks for the two ways of running the fuzz tests.

`make test` runs the same few examples each time. `make fuzz` generates new ones for FUZZ_SECONDS, which is
divided evenly among the properties.
"""

from __future__ import annotations

import os
import time
from collections.abc import Generator
from pathlib import Path

import pytest
from hypothesis import is_hypothesis_test

SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
HERE = Path(__file__).parent
SHARE = pytest.StashKey[float]()


def pytest_collection_finish(session: pytest.Session) -> None:
    ours = [item for item in session.items if _is_property(item)]
    for item in ours:
        item.stash[SHARE] = SECONDS / len(ours)


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Repeat a property test with new seeds until its share of the time is used up."""
    share = pyfuncitem.stash.get(SHARE, 0.0)
    until = time.monotonic() + share
    result = yield
    rounds = 1
    while time.monotonic() < until:
        arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
        pyfuncitem.obj(**arguments)
        rounds += 1
    if share:
        print(f"\n{pyfuncitem.nodeid}: {rounds} rounds in {share:.0f} s")
    return result


def _is_property(item: pytest.Item) -> bool:
    return item.path.is_relative_to(HERE) and is_hypothesis_test(getattr(item, "obj", None))
