"""Rows that another transaction moved to another partition, or gave another key."""

import pytest

from jobs.times import format_time
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.backups import warned
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.rows import said
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_whole_actions import page_of

pytestmark = pytest.mark.slow
both_ways = pytest.mark.parametrize("way", [[], ["--replay"]], ids=["from the WAL", "replay"])

KEYLESS = """
CREATE TABLE t (id int, region int, value text) PARTITION BY LIST (region);
CREATE TABLE t1 PARTITION OF t FOR VALUES IN (1);
CREATE TABLE t2 PARTITION OF t FOR VALUES IN (2);
CREATE TABLE t3 PARTITION OF t FOR VALUES IN (3);
CREATE UNLOGGED TABLE t4 PARTITION OF t FOR VALUES IN (4);
INSERT INTO t VALUES (1, 1, 'one'), (2, 2, 'two')
"""
ROWS = "SELECT t::text FROM t ORDER BY id"
ROLES = "CREATE TABLE roles (user_id int, role text DEFAULT 'member', PRIMARY KEY (user_id, role))"
MAY_REMAIN = "may remain under another key"
UUID = "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'"


def conflicts(job):
    return sum(conflict["rows"] for conflict in job.repair["result"]["conflicts"])


@both_ways
@pytest.mark.parametrize("region", [3, 4], ids=["logged", "unlogged"])
def test_row_that_moved_out_of_a_sets_partitions_gives_its_value_to_no_other(repairs, way, region):
    shop = repairs.start(KEYLESS)
    first = shop.commit("UPDATE t SET value = 'wrong' WHERE id = 1")
    shop.commit(f"UPDATE t SET region = {region} WHERE id = 1; INSERT INTO t VALUES (3, 2, 'wrong')")
    last = shop.commit("UPDATE t SET value = 'wrong' WHERE id = 2")

    job = repairs.repair(*each(first, last), "--skip-conflicts", *way)

    assert shop.run(ROWS) == [f"(1,{region},wrong)", "(2,2,two)", "(3,2,wrong)"]
    assert conflicts(job) == 1


@both_ways
def test_inserted_row_that_moved_out_of_a_sets_partitions_is_a_conflict(repairs, way):
    shop = repairs.start(KEYLESS)
    first = shop.commit("INSERT INTO t VALUES (3, 1, 'wrong'), (4, 1, 'wrong')")
    shop.commit("UPDATE t SET region = 3 WHERE id = 3")
    last = shop.commit("UPDATE t SET value = 'wrong' WHERE id = 2")

    job = repairs.repair(*each(first, last), "--skip-conflicts", *way)

    assert shop.run(ROWS) == ["(1,1,one)", "(2,2,two)", "(3,3,wrong)"]
    assert conflicts(job) == 1


def test_preview_and_job_of_a_period_name_an_inserted_row_whose_key_may_have_been_edited(repairs):
    shop = repairs.start(ROLES)
    start = shop.store()
    shop.commit("INSERT INTO roles VALUES (2, 'admin'), (3, 'admin')")
    options = ["--at", format_time(start), "--until", format_time(shop.store()), "--table=roles"]
    options.append("--only=inserted")
    shop.run("UPDATE roles SET role = 'owner' WHERE user_id = 2")

    preview = repairs.repair(*options, "--preview")
    job = repairs.repair("--apply", preview.id)

    assert shop.run("SELECT user_id || role FROM roles") == ["2owner"]
    for shown in (preview, job):
        (warning,) = [text for text in warned(shown).splitlines() if MAY_REMAIN in text]
        assert "1 inserted row of public.roles" in warning
        assert "owner" not in warning
        assert MAY_REMAIN in page_of(repairs, shown)


@pytest.mark.parametrize(
    ("columns", "values", "later", "warns"),
    [
        ("k text PRIMARY KEY", "'a'", "UPDATE t SET k = 'b'", True),
        ("k text PRIMARY KEY", "'a'", "SELECT", False),
        ("k text PRIMARY KEY", "'a'", "DELETE FROM t", False),
        ("e int, k int GENERATED ALWAYS AS (-e) STORED PRIMARY KEY", "1", "UPDATE t SET e = 2", True),
        ("k uuid PRIMARY KEY REFERENCES users", UUID, "UPDATE t SET k = u.k FROM users u WHERE n = 2", True),
        ("tenant int, k serial, PRIMARY KEY (tenant, k)", "1", "UPDATE t SET tenant = 2", True),
        ("tenant int, k serial, PRIMARY KEY (tenant, k)", "1", "TRUNCATE t; INSERT INTO t VALUES (1)", False),
        ("k serial PRIMARY KEY", "DEFAULT", "UPDATE t SET k = DEFAULT", False),
        ("k int GENERATED ALWAYS AS IDENTITY PRIMARY KEY", "DEFAULT", "UPDATE t SET k = DEFAULT", False),
        ("k text PRIMARY KEY DEFAULT md5(random()::text)", "DEFAULT", "UPDATE t SET k = DEFAULT", False),
        ("k uuid PRIMARY KEY", UUID, "UPDATE t SET k = gen_random_uuid()", False),
        ("k varchar(36) PRIMARY KEY", UUID, "UPDATE t SET k = gen_random_uuid()", False),
    ],
)  # fmt: skip
def test_only_a_key_that_people_can_edit_causes_the_warning(shop, columns, values, later, warns):
    shop.run(f"""
        CREATE TABLE users (k uuid PRIMARY KEY, n int); CREATE TABLE t ({columns});
        INSERT INTO users VALUES ({UUID}, 1), (gen_random_uuid(), 2)""")
    changes = shop.mistake(f"INSERT INTO t VALUES ({values})")
    shop.run(later)

    for report in (shop.preview(changes), shop.repair(changes)):
        assert not report.conflicts
        assert (MAY_REMAIN in " ".join(said(report))) == warns


def test_row_with_an_id_that_moved_to_another_partition_is_a_conflict_without_the_warning(shop):
    shop.run("""CREATE TABLE t (id uuid DEFAULT gen_random_uuid(), day int, PRIMARY KEY (id, day))
        PARTITION BY LIST (day); CREATE TABLE rest PARTITION OF t DEFAULT""")
    changes = shop.mistake("INSERT INTO t (day) VALUES (1), (2)")
    shop.run("UPDATE t SET day = 3 WHERE day = 1; DELETE FROM t WHERE day = 2")
    report = shop.preview(changes)
    assert [conflict.rows for conflict in report.conflicts] == [1]
    assert MAY_REMAIN not in " ".join(said(report))


def test_updated_row_that_moved_to_another_partition_is_not_called_deleted(shop):
    shop.run("""CREATE TABLE t (id serial, day int, total int, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
        CREATE TABLE first PARTITION OF t FOR VALUES IN (1); CREATE TABLE rest PARTITION OF t DEFAULT;
        INSERT INTO t (day, total) VALUES (1, 10), (1, 20), (1, 30)""")
    changes = shop.mistake("UPDATE t SET total = 0")
    shop.run("UPDATE t SET day = 2 WHERE id = 1; DELETE FROM t WHERE id = 2")
    found = {conflict.reason: conflict.rows for conflict in shop.preview(changes).conflicts}
    assert found == {"moved to another partition later": 1, "deleted later": 1}


def test_undo_warns_of_a_returned_row_whose_key_was_edited(shop):
    shop.run(f"{ROLES}; INSERT INTO roles VALUES (2, 'admin'), (3, 'admin')")
    shop.repair(shop.mistake("DELETE FROM roles"))
    shop.run("UPDATE roles SET role = 'owner' WHERE user_id = 2")

    report = shop.reverse()

    assert shop.ask("TABLE roles") == [(2, "owner")]
    assert MAY_REMAIN in " ".join(said(report))
