"""Retention keeps the newest backup that passed a drill."""

from __future__ import annotations

from dataclasses import replace

import pytest

from schedules.retention import Policy
from tests.schedules.retention.histories import daily, kept

pytestmark = pytest.mark.slow


def test_newest_drill_tested_backup_is_kept_despite_retention_rules_and_size_limit() -> None:
    candidates = [replace(each, tested=each.id.int in (2, 4)) for each in daily(10)]
    assert kept(candidates, Policy(keep_last=1)) == [4, 10]
    assert kept(candidates, Policy(keep_last=3, keep_bytes=10)) == [4, 10]
    assert kept(candidates, Policy(keep_bytes=20)) == [4, 10]
