"""pgbr's own drops are not recovery points, and a user's are, however young the table."""

from datetime import timedelta
from uuid import uuid4

import psycopg
import pytest
from django.urls import reverse
from django.utils import timezone

from jobs.models import LargeTransaction, RecoveryPoint, RestoreJob
from jobs.pitr.points.recovery_points import list_points
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.target.names import temporary_database_name
from jobs.undo import operations
from tests.jobs.pitr import sources
from tests.jobs.pitr.recorded import recorded_server
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streaming import protect, streaming

UNDO = "pgbr_undo_0123456789ab"
TEMPORARY = temporary_database_name(uuid4(), uuid4())


@pytest.mark.slow
def test_short_lived_table_is_recovered_and_pgbrs_own_drops_add_no_recovery_points(
    transactional_db, shop, source, superuser
):
    def run(*statements):
        with psycopg.connect(source.url(sources.SHOP), autocommit=True) as conn:
            for statement in statements:
                cursor = conn.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def recover(**values):
        values = {"at": None, "point": None, "database": shop, "target_name": "shop"} | values
        enqueue_recovery(RecoveryOrder(server, sources.SHOP, **values), by=superuser)
        return complete_queued()

    run("CREATE TABLE orders AS SELECT 1 AS n")
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        streamer.catch_up()
        run("CREATE TABLE young AS SELECT 7 AS n; ALTER TABLE young ALTER n TYPE bigint", "DROP TABLE young")
        streamer.catch_up()
        (point,) = list_points(server)
        assert str(point) == "DROP TABLE public.young"
        job = recover(point=point, mode="existing", flags={"tables": ["young", "orders"]})
        assert run("SELECT n FROM young") == [(7,)]
        streamer.catch_up()
        operations.drop_previous(job, by=superuser)
        operations.drop_previous(recover(at=streamer.catch_up(), mode="replace"), by=superuser)
        streamer.catch_up()
    assert list(RecoveryPoint.objects.all()) == [point]


@pytest.mark.slow
def test_partitioned_table_is_listed_first_and_its_recovery_is_pgbrs_own_transaction(
    transactional_db, shop, source, superuser
):
    with psycopg.connect(source.url(sources.SHOP), autocommit=True) as conn:
        conn.execute(
            "CREATE TABLE archive (n int); CREATE TABLE log (n int) PARTITION BY LIST (n);"
            "ALTER TABLE log ATTACH PARTITION archive DEFAULT; INSERT INTO log SELECT generate_series(1, 500)"
        )
        server = protect(shop, superuser)
        with streaming(server) as streamer:
            streamer.catch_up()
            conn.execute("DROP TABLE log")
            streamer.catch_up()
            points = list_points(server)
            assert [each.table_name for each in points] == ["log", "archive"]
            flags = {"tables": ["log", "archive"]}
            enqueue_recovery(
                RecoveryOrder(server, "", None, points[0], shop, "existing", "shop", flags), by=superuser
            )
            complete_queued()
            streamer.catch_up()
    later = LargeTransaction.objects.filter(time__gt=points[0].time)
    assert list(later.values_list("rows", "by_pgbr")) == [(500, True)]


@pytest.mark.slow
def test_table_restore_under_a_publication_is_pgbrs_own_transaction(
    transactional_db, shop, source, superuser
):
    with psycopg.connect(source.url(sources.SHOP), autocommit=True) as conn:
        conn.execute("CREATE TABLE log (n int PRIMARY KEY); INSERT INTO log SELECT generate_series(1, 500)")
        with psycopg.connect(source.superuser_url(sources.SHOP), autocommit=True) as admin:
            admin.execute("CREATE PUBLICATION everything FOR ALL TABLES")
        server = protect(shop, superuser)
        with streaming(server) as streamer:
            at = streamer.catch_up()
            conn.execute("UPDATE log SET n = -n")
            streamer.catch_up()
            order = RecoveryOrder(
                server, sources.SHOP, at, None, shop, "existing", "shop", {"tables": ["log"]}
            )
            enqueue_recovery(order, by=superuser)
            complete_queued()
            streamer.catch_up()
    later = LargeTransaction.objects.filter(time__gt=at).order_by("time")
    assert list(later.values_list("rows", "by_pgbr")) == [(500, False), (1000, True)]


def test_recovery_points_for_pgbrs_own_temporary_and_undo_objects_are_not_listed(superuser, client):
    server, now = recorded_server(superuser), timezone.now()
    own = [
        ("shop", UNDO),
        ("shop", f"{UNDO}_0_1_orders"),
        (TEMPORARY, "loaded"),
        (TEMPORARY, ""),
        ("shop_before_20260102_030405", ""),
        ("shop_undone_20260102_030405_2", ""),
    ]
    users = [
        ("shop", "pgbr_undo_notes"),
        ("shop", f"{UNDO}_copy"),
        ("shop", f"my_{UNDO}"),
        ("shop", "orders_before_20260102_030405"),
        ("shop_before_20260102_030405", "orders"),
        ("shop_before_2026", ""),
        ("pgbr_shop", ""),
        (TEMPORARY, "after_the_swap"),
    ]
    for number, (database, table) in enumerate(own + users, 1):
        RecoveryPoint.objects.create(
            server=server, kind="drop_table" if table else "drop_database", timeline=1, stop_lsn=number,
            time=now - timedelta(seconds=number), database_oid=number, relation_oid=16400 if table else 0,
            database_name=database, schema_name="public" if table else "", table_name=table,
        )  # fmt: skip
    hour_ago = dict.fromkeys(("created_at", "started_at", "completed_at"), now - timedelta(hours=1))
    RestoreJob.objects.create(
        user=superuser, mode="new", status="completed", landed_oid=len(own + users), **hour_ago
    )

    client.force_login(superuser)
    on_the_page = [
        row.point for row in client.get(reverse("pitr-server", args=[server.pk])).context["points"]
    ]
    for listed in (list_points(server), on_the_page):
        assert [(point.database_name, point.table_name) for point in listed] == users
