"""Refreshes on a real server, judged by what staging's application role can see and do."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import psycopg
import pytest

from jobs.access.secrets import encrypt
from jobs.databases.registration import check_connection
from jobs.errors import InvalidValue
from jobs.history.rerun import Unconfirmed, rerun_job
from jobs.models import Database, QueuedJob, RestoreJob, Storage
from jobs.queue.reap import reap_dead_worker
from jobs.restore import prepare
from jobs.restore.refresh import derived
from jobs.target import private
from jobs.undo import operations
from pgbr.crypto.age import generate_key, public_key
from schedules.models import Schedule
from schedules.refresh import rules
from schedules.refresh.enqueue import enqueue_due_refreshes
from schedules.tick import tick
from tests import servers
from tests.conftest import StartWorker
from tests.jobs.restore.conftest import completed
from tests.jobs.restore.helpers import again
from tests.proxy import Proxy
from tests.schedules.conftest import ago, fresh
from tests.schedules.refresh.conftest import GATE, SCRUB, Site, query
from tests.schedules.refresh.poller import polling
from tests.schedules.refresh.router import routing
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

EMAILS = "SELECT DISTINCT email FROM people"
DATABASE = """
SELECT datdba, ARRAY(SELECT unnest(datacl)::text ORDER BY 1),
    ARRAY(SELECT setconfig::text FROM pg_db_role_setting WHERE setdatabase = d.oid)
FROM pg_database d WHERE datname = 'staging'
"""


def load_with(monkeypatch: pytest.MonkeyPatch, jobs: int) -> None:
    """Choose between a streamed and a parallel load, which otherwise depends on the machine."""
    plan = prepare.plan_restore
    monkeypatch.setattr(
        prepare, "plan_restore", lambda *a, **k: replace(plan(*a, **k), jobs=jobs, staged=jobs > 1)
    )


def wait_for_autovacuum(site: Site, name: str) -> None:
    site.sql("CREATE TABLE canary AS SELECT generate_series(1, 500)", name)
    analyzed = "SELECT FROM pg_stats WHERE tablename = 'canary'"
    until(lambda: site.sql(f"SELECT 1 WHERE EXISTS ({analyzed})", name), "autovacuum visits the database")
    site.sql("DROP TABLE canary", name)


def test_the_application_sees_no_unscrubbed_value_during_a_failure_a_success_and_a_kill(
    site: Site, start_worker: StartWorker, monkeypatch: pytest.MonkeyPatch
) -> None:
    user, admit = site.schedule.user, private.admit_own_role

    def run_with_pause(job_id: Any, jobs: int) -> RestoreJob:
        load_with(monkeypatch, jobs)
        site.gate(closed=True)
        thread = site.restores.run("restore")
        name = site.wait_at_gate(job_id)
        wait_for_autovacuum(site, name)
        poller.wait_for_round()
        assert name in poller.refused
        assert ("secret1",) in site.sql(EMAILS, name)
        assert site.sql("SELECT tablename FROM pg_stats WHERE schemaname = 'public'", name) == []
        site.gate(closed=False)
        thread.join(120)
        poller.wait_for_round()
        return RestoreJob.objects.get(id=job_id)

    with polling(site.server) as poller:
        monkeypatch.setattr(private, "admit_own_role", lambda *a: (poller.wait_for_round(), admit(*a)))
        site.edit(refresh_sql=f"{GATE}UPDATE people SET id = NULL;\n{SCRUB}")
        Schedule.objects.update(next_run_at=ago(seconds=1))
        tick()
        site.restores.backups.start().join(120)
        assert enqueue_due_refreshes() == 1
        failed = run_with_pause(fresh(site.schedule).refresh_id, jobs=1)
        assert "The refresh SQL failed in line 4" in str(failed.error)
        assert "secret" not in f"{failed.error} {failed.log}"
        assert (site.sql(EMAILS), site.extra_databases()) == ([("tester",)], set())

        site.edit(refresh_sql=GATE + SCRUB)
        with pytest.raises(Unconfirmed):
            rerun_job(failed.id, by=user)
        completed(run_with_pause(rerun_job(failed.id, by=user, confirmed=True), jobs=2))
        assert {"people", "crm.notes", "a_outer", "z_inner", "pg_stats"} <= poller.scrubbed

        site.gate(closed=True)
        job_id = rerun_job(failed.id, by=user, confirmed=True)
        worker = start_worker("--queue", "restore", STALE_SECONDS=600)
        abandoned = site.wait_at_gate(job_id)
        worker.kill_all()
        site.gate(closed=False)
        poller.wait_for_round()
        assert ("secret1",) in site.sql(EMAILS, abandoned)
        until(
            lambda: reap_dead_worker(str(QueuedJob.objects.get(id=job_id).locked_by)), "the job is requeued"
        )
        resumed = completed(site.restores.finish(job_id))

    assert poller.leaks == set()
    assert [name for name in poller.entered if name.startswith("pgbr_")] == []
    original = RestoreJob.objects.filter(status="completed").earliest("created_at").kept_name
    assert (site.sql(EMAILS), site.extra_databases()) == ([("nobody",)], {original, resumed.kept_name})


def test_the_poller_finds_what_each_missing_safeguard_exposes(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    for step in ("refresh_views", "refuse_stale_statistics"):
        monkeypatch.setattr(derived, step, lambda _session: None)
    monkeypatch.setattr(private, "ADMIT_LOGIN", psycopg.sql.SQL("ALTER DATABASE {} ALLOW_CONNECTIONS true"))
    site.edit(refresh_sql=f"{GATE}ANALYZE;{SCRUB}")
    site.gate(closed=True)
    job_id = site.enqueue()
    thread = site.restores.run("restore")
    site.wait_at_gate(job_id)
    with polling(site.server) as during:
        pass
    site.gate(closed=False)
    thread.join(120)
    with polling(site.server) as after:
        pass
    assert {"people", "crm.notes", "visits"} <= during.leaks
    assert after.leaks == {"a_outer", "z_inner", "numbers", "pg_stats", "pg_stats_ext", "pg_stats_ext_exprs"}
    assert "had finished: app" in str(completed(RestoreJob.objects.get(id=job_id)).warnings).replace('"', "")


def test_statistics_that_survive_analyze_fail_the_job_unless_a_superuser_deletes_them(site: Site) -> None:
    site.edit(refresh_sql=f"ANALYZE;{SCRUB}")
    assert "The statistics of " in str(site.refresh().error)
    assert site.sql(EMAILS) == [("tester",)]

    site.edit(refresh_target=site.register("staging", servers.SUPERUSER))
    completed(site.refresh())

    with polling(site.server) as poller:
        pass
    assert (poller.leaks, "pg_stats" in poller.scrubbed) == (set(), True)
    assert site.sql("SELECT srvname FROM pg_foreign_server") == [("billing",)]
    assert site.sql("SELECT srvname FROM pg_user_mappings") == []
    assert site.sql("SELECT datname FROM pg_subscription JOIN pg_database d ON d.oid = subdbid") == [
        ("shop",)
    ]


def test_each_kind_of_stale_statistics_is_found_without_a_superuser(site: Site) -> None:
    with psycopg.connect(site.server.url("staging", servers.RESTORER), autocommit=True) as session:
        session.execute("""
            CREATE TABLE kept AS SELECT 'a' AS a, 'b' AS b FROM generate_series(1, 9);
            CREATE INDEX whole ON kept (upper(a)); CREATE INDEX part ON kept (lower(a)) WHERE a = 'a';
            CREATE TABLE emptied AS TABLE kept; CREATE TABLE muted AS TABLE kept;
            CREATE TABLE paired AS TABLE kept; CREATE STATISTICS pairs ON a, b FROM paired;
            CREATE TABLE parent (LIKE kept) PARTITION BY LIST (a);
            CREATE TABLE child PARTITION OF parent DEFAULT;
            CREATE TABLE root (LIKE kept) PARTITION BY LIST (a); CREATE TABLE leaf PARTITION OF root DEFAULT;
            INSERT INTO parent TABLE kept; INSERT INTO root TABLE kept; ANALYZE;
            UPDATE kept SET a = ''; DELETE FROM emptied; DROP TABLE child;
            ALTER TABLE muted ALTER a SET STATISTICS 0; ALTER STATISTICS pairs SET STATISTICS 0; ANALYZE
        """)
        found = {name for (name,) in session.execute(derived.STALE_STATISTICS, [derived.FIRST_USER_OID])}
    assert found == {"part", "emptied", "muted", "paired", "parent"}


def test_a_view_that_reads_a_later_one_through_a_function_is_refreshed_after_it(site: Site) -> None:
    with psycopg.connect(site.server.url("staging"), autocommit=True) as session:
        session.execute("""
            CREATE FUNCTION hidden() RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (TABLE public.b); END';
            CREATE MATERIALIZED VIEW a AS SELECT hidden() WITH NO DATA;
            CREATE MATERIALIZED VIEW b AS SELECT email FROM people;
            REFRESH MATERIALIZED VIEW a; UPDATE people SET email = 'nobody'
        """)
        derived.refresh_views(session)
    assert site.sql("TABLE a") == [("nobody",)]


def test_the_target_keeps_its_owner_settings_and_access_and_one_copy(site: Site) -> None:
    before = site.sql(DATABASE)
    site.edit(refresh_sql=f"{SCRUB}REVOKE ALL ON cards FROM analyst; CREATE TABLE seeds AS SELECT 1 AS n")
    first = completed(site.refresh())
    other = "staging_before_20200101_000000"
    site.server.create_database(other)
    ((oid,),) = site.sql(f"SELECT oid FROM pg_database WHERE datname = '{other}'")
    RestoreJob.objects.create(
        user=first.user, database=first.database, target_name="staging", mode="refresh", status="completed",
        flags={"schedule_id": "another"}, kept_name=other, kept_oid=oid,
    )  # fmt: skip
    site.sql("INSERT INTO people (email) VALUES ('tester')", role=servers.APP)

    second = completed(again(site.restores, completed(site.refresh())))

    assert site.extra_databases() == {other, first.kept_name, second.kept_name}
    assert (site.sql(DATABASE), site.sql(EMAILS)) == (before, [("nobody",)])
    work = """
        INSERT INTO people (email) VALUES ('new'); INSERT INTO crm.notes (body) VALUES ('new');
        ALTER TABLE seeds ADD m int; ALTER TYPE mood ADD VALUE 'good'; DROP FUNCTION one;
        CREATE TABLE later ();
        REFRESH MATERIALIZED VIEW a_outer; SELECT lo_unlink(4711); DROP STATISTICS cards_pairs
    """
    site.sql(work, role=servers.APP)
    readable = "SELECT t FROM unnest('{people,cards,visits,later}'::text[]) t WHERE has_table_privilege"
    assert site.sql(f"{readable}('analyst', t, 'SELECT')") == [("visits",), ("later",)]
    assert site.sql("SELECT has_column_privilege('analyst', 'people', 'id', 'SELECT')") == [(True,)]
    options = """SELECT relname, reloptions, relforcerowsecurity, relispopulated FROM pg_class
        WHERE oid >= 16384 AND relname NOT IN ('seeds', 'later') AND relkind IN ('r', 'm') ORDER BY 1"""
    assert site.sql(options) == site.sql(options, "shop")
    operations.undo(second, by=first.user)
    assert ("tester",) in site.sql(EMAILS, role=servers.APP)


def test_the_source_under_another_address_is_refused(site: Site) -> None:
    with Proxy(("127.0.0.1", site.server.port)) as proxy:
        url = site.server.superuser_url("shop").replace(f":{site.server.port}/", f":{proxy.port}/")
        site.edit(refresh_target=site.restores.backups.register(url))
        assert "is the schedule's source" in str(site.refresh().error)
    assert ("secret1",) in site.sql(EMAILS, "shop")


def test_projects_behind_one_pooler_are_refreshed_only_while_they_differ(site: Site) -> None:
    production = servers.get(16)
    name = site.restores.target(production, "CREATE TABLE people AS SELECT 'secret' AS email")
    site.server.create_database(name)
    ports = {"a": production.port, "alias": production.port, "b": site.server.port}
    with routing(ports) as port:

        def url(project: str) -> str:
            direct = production.superuser_url(name).partition("?")[0]
            pooled = direct.replace(f":{production.port}/", f":{port}/") + "?sslmode=disable"
            return pooled.replace(f"//{servers.SUPERUSER}:", f"//{servers.SUPERUSER}.{project}:")

        source, alias, target = (site.restores.backups.register(url(each), each) for each in ports)
        Schedule.objects.update(database=source, refresh_sql="UPDATE people SET email = 'nobody';")
        check_connection(source)
        check_connection(alias)
        for same_or_untested in (alias, target):
            with pytest.raises(InvalidValue, match="source"):
                site.edit(refresh_target=Database.objects.get(pk=same_or_untested.pk))
        check_connection(target)
        site.edit(refresh_target=Database.objects.get(pk=target.pk))
        completed(site.refresh())
        assert site.sql(EMAILS, name) == [("nobody",)]

        job_id = site.enqueue()
        del ports["a"]
        assert "source, or appears to be" in str(site.restores.finish(job_id).error)
        ports.update(a=production.port, b=production.port)
        assert "is the schedule's source" in str(site.refresh().error)
        Database.objects.filter(pk=target.pk).update(sealed_url=encrypt(url("c")))
        assert "no longer leads to" in rules.blocker(fresh(site.schedule))
    assert query(production.superuser_url(name), EMAILS) == [("secret",)]


def test_a_target_that_is_protected_during_the_job_is_not_replaced(site: Site) -> None:
    site.gate(closed=True)
    job_id = site.enqueue()
    thread = site.restores.run("restore")
    site.wait_at_gate(job_id)
    Database.objects.filter(name="staging").update(protected=True)
    site.gate(closed=False)
    thread.join(120)
    assert "is protected" in str(RestoreJob.objects.get(id=job_id).error)
    assert (site.sql(EMAILS), site.extra_databases()) == ([("tester",)], set())


def test_a_setting_that_cannot_be_kept_fails_a_refresh_until_a_superuser_runs_it(site: Site) -> None:
    site.sql("ALTER DATABASE staging SET app.environment = 'staging'")
    site.edit(refresh_sql="", flags={"format": "directory", "schemas": ["public"]})
    assert "The target would lose a setting" in str(site.refresh().error)
    site.edit(refresh_target=site.register("staging", servers.SUPERUSER))
    completed(site.refresh())
    found = site.sql("SELECT current_setting('app.environment'), count(*) FROM people", role=servers.APP)
    assert found == [("staging", 200)]


def test_an_encrypted_backup_is_used_once_pgbr_stores_its_key(site: Site) -> None:
    key = generate_key()
    site.edit(seal_to=public_key(key))
    failed = site.refresh()
    assert "stores no key" in str(failed.error)
    Storage.objects.update(sealed_keys=encrypt(key))
    completed(site.restores.finish(rerun_job(failed.id, by=failed.user, confirmed=True)))
    assert site.sql(EMAILS) == [("nobody",)]
