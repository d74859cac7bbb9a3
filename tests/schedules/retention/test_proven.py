"""What a drill has proven is spared."""

from __future__ import annotations

from dataclasses import replace

import pytest

from schedules.retention import Policy
from tests.schedules.retention.test_decide import daily, kept

pytestmark = pytest.mark.slow


def test_the_newest_proven_one_stays_whatever_the_rules_and_the_cap_say() -> None:
    candidates = [replace(each, tested=each.id.int in (2, 4)) for each in daily(10)]
    assert kept(candidates, Policy(keep_last=1)) == [4, 10]
    assert kept(candidates, Policy(keep_last=3, keep_bytes=10)) == [4, 10]
    assert kept(candidates, Policy(keep_bytes=20)) == [4, 10]
