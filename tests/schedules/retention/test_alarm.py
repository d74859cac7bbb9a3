"""An anomaly alert is acknowledged on its backup's page, so the backup is kept until then."""

from __future__ import annotations

import pytest

from jobs.backup import anomalies
from schedules.prune.preview import preview_pruning
from schedules.prune.task import prune_schedule
from schedules.retention import Policy
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.retention.conftest import Backup, later, remaining

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("rule", ["keep_last", "keep_bytes"])
def test_retention_keeps_a_backup_until_its_anomaly_alert_is_acknowledged(
    make_schedule: MakeSchedule, backup: Backup, rule: str
) -> None:
    schedule = make_schedule(**{rule: 1})
    full = backup(schedule, ago(days=3), pinned=True)
    shrunk = backup(schedule, ago(days=2), alarm=["orders is empty."], alarm_holds=full.id)
    newest = backup(schedule, ago(days=1))

    prune_schedule(schedule)
    assert remaining() == {full.id, shrunk.id, newest.id}
    reasons = {fate.backup.id: fate.reasons for fate in preview_pruning(schedule, Policy.of(schedule))}
    assert "unacknowledged anomaly alert" in reasons[shrunk.id]

    anomalies.acknowledge_alarm(shrunk, by=schedule.user)
    prune_schedule(schedule)
    assert remaining() == {full.id, shrunk.id, newest.id}
    later(days=7, hours=1)
    prune_schedule(schedule)
    assert remaining() == {newest.id}
