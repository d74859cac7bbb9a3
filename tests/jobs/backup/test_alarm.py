"""Data loss raises an anomaly alert, and the previous backup is pinned until it is acknowledged."""

from __future__ import annotations

import psycopg
import pytest
from django.test import Client

from dashboard.health.notifying import current_alerts
from jobs.models import BackupJob
from jobs.notifications.problems import Alert
from tests.jobs.backup.conftest import Backups, MakeSource, Source

pytestmark = pytest.mark.slow

ORDERS = (
    "CREATE TABLE orders AS SELECT n FROM generate_series(1, 1000) AS n; CREATE TABLE plans AS SELECT 1 AS n"
)


def change(source: Source, statement: str) -> None:
    with psycopg.connect(source.url, autocommit=True) as session:
        session.execute(statement.encode())


@pytest.mark.parametrize(
    ("statement", "said"),
    [
        ("DROP TABLE orders", "Table public.orders is missing. It had 1,000 rows."),
        ("TRUNCATE orders", "Table public.orders is empty. It had 1,000 rows."),
        ("DELETE FROM orders WHERE n > 500", "Table public.orders has only 500 rows. It had 1,000 rows."),
    ],
)
def test_data_loss_raises_an_alert_and_pins_the_previous_backup_until_acknowledged(
    backups: Backups, make_source: MakeSource, client: Client, statement: str, said: str
) -> None:
    source = make_source(17, ORDERS)
    database = backups.register(source.url)
    first = backups.of(database, {})
    change(source, statement)
    second = backups.of(database, {})
    backups.assert_whole(second)
    assert (first.alarm, second.alarm, second.alarm_holds) == (None, [said], first.id)
    assert _pinned(first)
    (trouble,) = _alerts()
    assert (trouble.owner, trouble.about, trouble.facts.detail.splitlines()[0]) == (
        backups.user.pk,
        (database.pk,),
        said,
    )
    assert backups.of(database, {}).alarm is None  # what was said is not said again

    client.force_login(backups.user)
    page = f"/admin/jobs/backupjob/{second.pk}/"
    assert said in client.get("/admin/").content.decode()
    assert said in client.get(f"{page}change/").content.decode()
    assert client.post(f"{page}seen/").status_code == 302
    assert not _pinned(first)
    assert _alerts() == []
    assert said not in client.get("/admin/").content.decode()


def test_acknowledging_an_anomaly_alert_keeps_a_manually_pinned_backup_pinned(
    backups: Backups, make_source: MakeSource, client: Client
) -> None:
    source = make_source(17, ORDERS)
    database = backups.register(source.url)
    first = backups.of(database, {})
    BackupJob.objects.filter(id=first.id).update(pinned=True)
    change(source, "TRUNCATE orders")
    second = backups.of(database, {})
    assert (len(second.alarm or []), second.alarm_holds) == (1, None)
    client.force_login(backups.user)
    client.post(f"/admin/jobs/backupjob/{second.pk}/seen/")
    assert _pinned(first)


def test_anomaly_check_ignores_earlier_backups_with_different_options(
    backups: Backups, make_source: MakeSource
) -> None:
    database = backups.register(make_source(17, ORDERS).url)
    backups.of(database, {})
    assert backups.of(database, {"exclude_tables": ["orders"]}).alarm is None


def _pinned(backup: BackupJob) -> bool:
    return BackupJob.objects.get(id=backup.id).pinned


def _alerts() -> list[Alert]:
    return [alert for alert in current_alerts() if alert.kind == "shrunk"]
