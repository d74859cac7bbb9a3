"""Tables and databases are recovered as users ask for them, on the oldest and the newest version."""

import json
from collections.abc import Iterator
from datetime import UTC, datetime
from uuid import uuid4

import pytest

from jobs.models import RecoveryPoint, RestoreJob
from jobs.target.names import temporary_database_name
from jobs.undo.operations import undo
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.indexing import MAJORS
from tests.jobs.pitr.recovering import Protected, complete_queued, shared_source
from tests.servers import TestServer

pytestmark = pytest.mark.slow
TABLES = """
CREATE TABLE orders (id serial PRIMARY KEY, note text);
CREATE TABLE visits (id int);
CREATE UNLOGGED TABLE cache (id int);
INSERT INTO orders (note) VALUES ('first'); INSERT INTO cache VALUES (1)
"""
NOTES = "SELECT note FROM orders ORDER BY id"


@pytest.fixture(scope="module", params=MAJORS)
def source(request: pytest.FixtureRequest) -> Iterator[TestServer]:
    with shared_source(request.param) as server:
        yield server


@pytest.fixture
def shop(transactional_db, source, superuser, tmp_path) -> Protected:
    protected = Protected(source, superuser, tmp_path)
    protected.run(TABLES)
    protected.back_up()
    protected.run("INSERT INTO orders (note) VALUES ('second')")
    return protected


def test_dropped_or_truncated_table_is_recovered_and_other_tables_keep_later_rows(shop, call):
    # The statements differ only in the recovery point and in whether the table must be created.
    statement, kind = ("DROP TABLE", "drop_table") if shop.source.major % 4 else ("TRUNCATE", "truncate")
    before = datetime.now(UTC)
    shop.run(f"{statement} orders")
    shop.run("INSERT INTO visits VALUES (1)")
    shop.store()
    point = shop.point(kind).public_id

    call("enqueue_recovery", "shop", "--before", point, "--into", "shop", "--table", "orders", "--yes")
    row = complete_queued()

    assert (row.mode, row.warnings) == ("existing", [])
    assert shop.run(NOTES) == ["first", "second"]
    assert shop.run("SELECT id FROM visits UNION ALL SELECT id FROM cache") == [1, 1]
    # A sequence's WAL record covers the next 32 values.
    assert 2 < shop.run("SELECT nextval('orders_id_seq')")[0] <= 2 + 33
    reported = json.loads(call("wait_job", str(row.id), "--json").out)["recovery"]
    assert (reported["before"], reported["source_database"]) == (point, "shop")
    assert datetime.fromisoformat(reported["last_commit_at"]) < before
    assert "last commit recovered: 20" in call("wait_job", str(row.id)).out

    undo(row, by=shop.user)
    assert shop.run("SELECT to_regclass('orders') IS NULL" if kind == "drop_table" else NOTES) in ([True], [])


def test_dropped_database_is_recovered_with_a_warning_about_unlogged_tables(shop, call):
    shop.source.drop_database("shop")
    shop.store()

    call(
        "enqueue_recovery",
        "shop",
        "--before",
        shop.point("drop_database").public_id,
        "--into",
        "shop",
        "--yes",
    )
    row = complete_queued()

    assert row.mode == "new"
    assert shop.run(NOTES) == ["first", "second"]
    assert shop.run("SELECT tableowner FROM pg_tables WHERE tablename = 'orders'") == ["app"]
    assert shop.run("SELECT id FROM cache") == []
    assert any("unlogged" in warning and "public.cache" in warning for warning in row.warnings)


def test_a_parallel_restore_adds_no_recovery_points(shop):
    end = shop.store()
    RecoveryPoint.objects.all().delete()  # The first segment has the drops of earlier tests.
    shop.recover(end, "copy", flags={"jobs": 2})
    shop.store()
    assert not RecoveryPoint.objects.exists()

    shop.run("TRUNCATE orders", "copy")
    shop.store()
    assert [str(point) for point in RecoveryPoint.objects.all()] == ["TRUNCATE public.orders"]


def test_truncate_and_drop_of_pgbrs_temporary_database_add_no_recovery_points(shop):
    shop.store()
    RecoveryPoint.objects.all().delete()  # The first segment has the drops of earlier tests.
    name = temporary_database_name(uuid4(), uuid4())
    shop.source.create_database(name)
    shop.run("CREATE TABLE orders (id int)", name)
    shop.run("TRUNCATE orders", name)
    shop.store()
    shop.source.drop_database(name)
    shop.store()
    assert not RecoveryPoint.objects.exists()


def test_recovery_point_in_another_database_requires_an_explicit_target_name(shop, call):
    shop.source.create_database("crm")
    shop.source.drop_database("crm")
    shop.store()
    command = (
        "enqueue_recovery",
        "shop",
        "--before",
        shop.point("drop_database").public_id,
        "--into",
        "shop",
    )

    said = call(*command, "--yes")
    assert (said.code, RestoreJob.objects.count()) == (2, 0)
    assert "`--as crm`" in said.err
    assert call(*command, "--as", "crm").code == 0


def test_recovering_a_table_that_was_already_dropped_suggests_an_earlier_time(shop):
    shop.run("DROP TABLE orders")
    row = shop.attempt(shop.store(), "shop", mode="existing", flags={"tables": ["orders"]})
    assert "an earlier time" in row.error


def test_a_recovered_table_includes_the_rows_of_its_child_tables(shop):
    shop.run("CREATE TABLE old_visits () INHERITS (visits); INSERT INTO old_visits VALUES (7)")
    moment = shop.store()
    shop.run("DELETE FROM visits")
    row = shop.attempt(moment, "shop", mode="existing", flags={"tables": ["visits"]})
    assert shop.run("SELECT id FROM old_visits") == [7], row.error
