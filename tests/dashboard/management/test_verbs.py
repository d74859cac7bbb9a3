"""The everyday commands, as they are typed in a shell."""

import pytest

from jobs.backup.enqueue import enqueue_backup
from jobs.databases import registration
from jobs.models import BackupJob, Database, QueuedJob
from schedules.models import Schedule


@pytest.mark.slow
def test_backup_waits_for_its_job_and_logs_and_status_describe_it(manage, shop, start_worker):
    start_worker("--queue", "backup")

    done = manage("backup", shop)

    backup = BackupJob.objects.get()
    assert (done.code, backup.status) == (0, "completed")
    BackupJob.objects.update(log="pg_dump: one\n\x1b[2Jtwo")
    logs = manage("logs", str(backup.id)[:8]).out
    assert "\npg_dump: one\n" in logs
    assert "\x1b" not in logs
    assert backup.sha256 in logs
    (status,) = manage("status", "--json").objects
    assert status["databases"][0]["protected_until"] == backup.started_at.isoformat()
    assert "of changes" in manage("status", shop).out
    assert "backups drill" in manage("verify", shop).out


@pytest.mark.slow
def test_backup_says_at_once_that_no_worker_is_running(manage, shop):
    waited, queued = manage("backup", shop, "--timeout", "0"), manage("backup", shop, "--no-wait")

    assert (waited.code, queued.code) == (124, 0)
    assert "No worker is running" in waited.err
    assert "No worker is running" in queued.err
    assert QueuedJob.objects.count() == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "code"), [("shop", 1), ("postgresql://app:secret@db/shop", 1), ("--from shop --to new", 2)]
)
def test_migrate_with_a_database_points_to_the_right_command(manage, line, code):
    done = manage("migrate", *line.split())

    assert done.code == code
    assert "database migrate --from" in done.err
    assert "secret" not in done.err


@pytest.mark.slow
def test_restore_to_a_time_points_to_recover(manage):
    done = manage("restore", "shop", "--at", "an hour ago")

    assert done.code == 2
    assert "recover NAME --at TIME --into" in done.err


def test_backup_list_points_to_the_listing(call, shop):
    done = call("enqueue_backup", "list")

    assert done.code == 2
    assert "backups list`?" in done.err


def test_status_shows_the_overviews_state_and_problems(call, shop, client, superuser):
    client.force_login(superuser)
    page = client.get("/admin/").context

    (status,) = call("status", "--json").objects
    text = call("status").out

    assert [row["state"] for row in status["databases"]] == ["never"]
    assert [one["kind"] for one in status["problems"]] == [
        one.kind.key for group in page["groups"] for one in group.items
    ]
    assert "shop      No dump  everything" in text
    assert "runworker" in text


def test_status_and_logs_show_nothing_of_other_users(call, shop, superuser, user):
    job_id = enqueue_backup(Database.objects.get(), {}, by=superuser)

    assert "queued" in call("logs", str(job_id)).out
    assert call("logs", str(job_id), "--user", user.username).code == 2
    assert shop not in call("status", "--user", user.username).out
    assert call("status", shop, "--user", user.username).code == 2


@pytest.mark.parametrize("name", ["list_backups", "list_jobs", "list_schedules", "list_databases"])
def test_a_listing_takes_a_databases_name(call, shop, superuser, url, name):
    registration.register(superuser, "crm", url, by=superuser)
    for database in Database.objects.all():
        enqueue_backup(database, {}, by=superuser)
        Schedule.objects.create(
            user=superuser, database=database, name=database.name, cron_expression="0 2 * * *"
        )

    listed = call(name, "crm").out

    assert "crm" in listed
    assert shop not in listed
    assert shop in call(name).out
    assert call(name, "crn").code == 2
