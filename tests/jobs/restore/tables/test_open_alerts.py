"""Only the first backup after a loss raises an alert, but the later ones lack the same rows."""

import pytest
from django.urls import reverse

from jobs.backup.anomalies import acknowledge_alarm
from jobs.backup.enqueue import enqueue_backup
from jobs.guide.evidence import Evidence
from tests.dashboard.api.conftest import client_for
from tests.dashboard.pages.conftest import browser

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def back_up(live, database=None, **flags):
    database = database or live.database
    return live.restores.backups.finish(enqueue_backup(database, flags, by=database.user))


def marks(backups):
    return {one["id"]: one["open_alert"] for one in backups if one["open_alert"]}


def test_check_and_lists_mark_the_backups_since_an_open_alert_and_name_the_last_good_one(make_live):
    live = make_live("CREATE TABLE orders AS SELECT generate_series(1, 50) AS id")
    name, user, good = live.database.name, live.database.user, back_up(live)
    live.run("TRUNCATE orders")
    other = back_up(live, format="tar")  # It raises no alert, but must not count as a good backup.
    alerted, later = back_up(live), back_up(live)
    back_up(live, live.backup.database, schema_only=True)  # The alert does not concern other databases.
    assert later.alarm is None

    check = ["enqueue_restore", f"latest:{name}", f"--into={name}", "--check"]
    said = live.command(*check).out
    assert "public.orders is empty" in said
    assert str(good.id) in said
    assert str(good.id) in str(Evidence(live.database, user).backup_warnings(later))

    mark = {"backup_id": str(alerted.id), "last_good_id": str(good.id)}
    expected = {str(alerted.id): mark, str(later.id): mark}
    assert marks(live.command("list_backups", "--json").objects) == expected
    assert marks(client_for(user, "admin").get("/backups").json()["items"]) == expected
    listed = live.command("list_backups")
    assert {line.split()[0] for line in listed.out.splitlines() if "anomaly" in line} == set(expected)
    assert str(good.id) in listed.err
    link = f'href="{reverse("admin:jobs_backupjob_change", args=[good.pk])}">Go to the last good backup'
    for page, count in (
        (reverse("admin:jobs_backupjob_changelist"), 2),
        (reverse("admin:jobs_database_overview", args=[live.database.pk]), 2),
        (reverse("admin:jobs_backupjob_restore", args=[later.pk]), 2),
        (reverse("admin:jobs_backupjob_change", args=[later.pk]), 1),
    ):
        assert browser(user).get(page).text.count(link) == count, page

    for backup in (other, later):
        live.backup = backup
        assert str(good.id) in live.enqueue("--table=orders", "--yes").err
    live.backup = good
    assert "anomaly" not in str(live.restore("--table=orders").warnings)
    assert live.ask("SELECT count(*) FROM orders") == [50]

    live.database.delete()
    assert marks(live.command("list_backups", "--json").objects) == expected
    acknowledge_alarm(alerted, by=user)
    assert marks(live.command("list_backups", "--json").objects) == {}
