"""The jobs of each earlier release get their kind in the upgrade, and keep their JSON."""

import json
import tempfile
from pathlib import Path

import psycopg
import pytest

from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import source as source
from tests.jobs.pitr.streamed import run
from tests.upgrading.instance import ACCOUNTS, Instance
from tests.waiting import until
from tests.workers import SHORT, process_environment

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

FIRST_KINDS = {"backup", "restore", "drill", "migration"}
KINDS_OF_1_0 = FIRST_KINDS | {"base_backup", "recovery", "recovery_drill"}
KINDS_OF_1_1 = KINDS_OF_1_0 | {"preview", "repair", "wal_preview", "wal_repair", "refresh"}
KINDS_OF_1_3 = KINDS_OF_1_1 | {"row_history"}
RELEASES = {
    "26d20bb4": KINDS_OF_1_3,
    "cf0d5c9f": KINDS_OF_1_3,
    "ce3faa94": KINDS_OF_1_3,
    "7db33f7d": KINDS_OF_1_1,
    "eed88e6a": KINDS_OF_1_1,
    "5bba745a": KINDS_OF_1_0,
    "cfc10de": FIRST_KINDS,
}
QUEUE_KINDS = "SELECT id::text, kind FROM job_queue WHERE id = ANY(%s)"
HISTORY_KINDS = """
SELECT id::text, kind FROM (
    SELECT id, kind FROM backup_jobs
    UNION ALL SELECT id, kind FROM restore_jobs
    UNION ALL SELECT id, kind FROM migration_jobs
) AS job WHERE id = ANY(%s)
"""
OTHER_RESTORES = "SELECT id::text FROM job_queue WHERE queue = 'restore' AND id <> ALL(%s)"


@pytest.fixture
def instance(release, check_out, empty_database, source):
    """Like `installed`, whose commands the first version lacks."""
    with tempfile.TemporaryDirectory() as home:
        Path(home).chmod(0o755)
        environment = process_environment(**SHORT, DATABASE_URL=empty_database(), PGBR_HOME=home)
        made = Instance(check_out(release), environment)
        made.run("migrate")
        made.run("login_link")
        made.run("add_database", "shop", "--url", source.superuser_url("shop"))
        yield made


def query(instance, statement, job_ids):
    with psycopg.connect(instance.environment["DATABASE_URL"]) as session:
        return session.execute(statement, [list(job_ids)]).fetchall()


def listed_jobs(instance):
    jobs = [json.loads(line) for line in instance.run("list_jobs", "--json").splitlines()]
    return {job["id"]: job for job in jobs}


def run_jobs(instance, source, kinds):
    """Run one job of each kind, and return the kinds by job id. All releases know these command names."""
    made = {}

    def run_job(kind, *command):
        job = instance.result(*command, "--wait")
        made[job["id"]] = kind
        return job["id"]

    backup = run_job("backup", "enqueue_backup", "shop")
    run_job("restore", "enqueue_restore", backup, "--into=shop", "--as=restored")
    run_job("drill", "drill", backup)
    run_job("migration", "enqueue_migration", "--from=shop", "--to=shop", "--as=migrated")
    if "refresh" in kinds:
        source.create_database("staging")
        instance.run("add_database", "staging", "--url", source.superuser_url("staging"))
        instance.run(
            "add_schedule", "yearly", "--database=shop", "--cron=0 0 29 2 *", "--refresh=staging", "--yes"
        )
        run_job("backup", "run_schedule", "yearly")
        ((refresh,),) = until(lambda: query(instance, OTHER_RESTORES, made), "the refresh is queued")
        instance.run("wait_job", refresh)
        made[refresh] = "refresh"
    if "recovery" in kinds:
        instance.run("enable_pitr", "shop", "--no-drills")
        run_job("base_backup", "enqueue_base_backup", "shop")
        run(source, "DELETE FROM logged WHERE id = 1")
        ((moment,),) = run(source, "SELECT clock_timestamp()::text")
        run(source, "DELETE FROM dumped WHERE id > 90")
        recovery = ("enqueue_recovery", "shop", f"--at={moment}", "--into=shop", "--as=recovered")
        until(lambda: instance.attempt(*recovery, "--check").returncode == 0, "the WAL is stored")
        run_job("recovery", *recovery)
        run_job("recovery_drill", "drill_pitr", "shop")
    if "row_history" in kinds:
        run_job("row_history", "row_history", "shop", "--table=logged")
    if "repair" in kinds:
        preview = run_job(
            "preview", "enqueue_repair", "shop", f"--from={backup}", "--table=dumped", "--preview"
        )
        run_job("repair", "enqueue_repair", "shop", f"--apply={preview}", "--yes")
        mistake = instance.result("list_transactions", "shop", "--table=logged", "--min-rows=1")["id"]
        preview = run_job("wal_preview", "enqueue_repair", "shop", f"--transaction={mistake}", "--preview")
        run_job("wal_repair", "enqueue_repair", "shop", f"--apply={preview}", "--yes")
    return made


@pytest.mark.parametrize("release", RELEASES)
def test_jobs_of_an_earlier_release_get_their_kind_and_keep_their_json(release, instance, source):
    run(source, ACCOUNTS.format("dumped"), ACCOUNTS.format("logged"))
    with instance.working():
        expected = run_jobs(instance, source, RELEASES[release])
    assert set(expected.values()) == RELEASES[release]
    before = listed_jobs(instance)

    instance.upgrade()

    assert dict(query(instance, QUEUE_KINDS, expected)) == expected
    assert dict(query(instance, HISTORY_KINDS, expected)) == expected
    after = listed_jobs(instance)
    for job_id, kind in expected.items():
        assert {key: after[job_id][key] for key in before[job_id]} == before[job_id], kind
