"""A backup that lacks what those before it had says so, and the last of these is kept until that was seen."""

from __future__ import annotations

import psycopg
import pytest
from django.test import Client

from jobs.health.problems import alarm_problems
from jobs.models import BackupJob
from jobs.notifications.problems import Problem
from tests.backup.conftest import Backups, MakeSource, Source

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
def test_the_next_backup_tells_and_the_one_before_is_kept(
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
    (trouble,) = _told()
    assert (trouble.owner, trouble.about, trouble.facts.detail) == (backups.user.pk, (database.pk,), said)
    assert backups.of(database, {}).alarm is None  # what was said is not said again

    client.force_login(backups.user)
    page = f"/admin/jobs/backupjob/{second.pk}/"
    assert said in client.get("/admin/").content.decode()
    assert said in client.get(f"{page}change/").content.decode()
    assert client.post(f"{page}seen/").status_code == 302
    assert not _pinned(first)
    assert _told() == []
    assert said not in client.get("/admin/").content.decode()


def test_what_somebody_pinned_stays_pinned(backups: Backups, make_source: MakeSource, client: Client) -> None:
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


def test_other_options_are_not_compared(backups: Backups, make_source: MakeSource) -> None:
    database = backups.register(make_source(17, ORDERS).url)
    backups.of(database, {})
    assert backups.of(database, {"exclude_tables": ["orders"]}).alarm is None


def _pinned(backup: BackupJob) -> bool:
    return BackupJob.objects.get(id=backup.id).pinned


def _told() -> list[Problem]:
    return list(alarm_problems())
