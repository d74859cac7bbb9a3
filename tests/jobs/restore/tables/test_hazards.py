"""`status` names the kept data that harms its server, and following its advice ends the harm."""

import re

import psycopg
import pytest
from django.db.models.functions import Now

from dashboard.health.detectors.kept_data import kept_data_problems
from dashboard.health.problems import Scope
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import MigrationJob, RestoreJob
from jobs.undo import hazards
from tests.jobs.restore.conftest import completed
from tests.jobs.restore.tables.conftest import ORDERS
from tests.jobs.restore.tables.test_replication import publisher as publisher
from tests.jobs.undo.dumps import assert_dump_restores, dump
from tests.servers import APP, SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

EARLIER_TABLE = """
DROP TRIGGER pgbr_read_only ON {0}; COMMENT ON TABLE {0} IS NULL; ALTER TABLE {0} ENABLE ROW LEVEL SECURITY
"""
EARLIER_COPY = """
CREATE VIEW {0}_0_0_source AS SELECT '' AS table_name, 0 AS number, '' AS chunk;
CREATE MATERIALIZED VIEW {0}_0_0_copy AS TABLE {0}_0_0_source;
CREATE OR REPLACE VIEW {0}_0_0_source AS TABLE {0}_0_0_copy
"""


def status(live):
    """Return the output of `status` after the next check."""
    for model in (RestoreJob, MigrationJob):
        model.objects.update(kept_check_at=Now())
    hazards.check_due()
    return " ".join(live.command("status").out.split())


def restored_by_superuser(live):
    live.database = live.restores.backups.register(live.server.superuser_url(live.name))
    live.run("UPDATE orders SET note = 'previous'")
    row = live.restore("--table=orders")
    assert hazards.check_due() == 1
    assert hazards.check_due() == 0
    assert row.kept_name not in status(live)
    return row


def test_rows_of_an_earlier_release_are_named_and_can_be_undone(make_live):
    live = make_live(major=14)
    row = restored_by_superuser(live)
    for table in live.undo_tables():
        live.run(EARLIER_TABLE.format(table), SUPERUSER)
    live.run(EARLIER_COPY.format(f"{row.kept_name}.{row.kept_name}"), SUPERUSER)
    assert dump(live, APP).returncode == 1

    shown = status(live)
    assert "make pg_dump fail for these roles" in shown
    assert f"The view {row.kept_name}_0_0_source" in shown

    live.undo(row)
    assert row.kept_name not in live.command("status").out
    assert live.ask("SELECT DISTINCT note FROM orders") == ["previous"]
    assert_dump_restores(live, APP)
    assert hazards.check_due() == 1
    assert row.kept_name not in status(live)


def test_later_publication_and_revoked_reader_are_named_until_the_rows_are_dropped(
    publisher, make_live, django_user_model
):
    live = make_live(f"{ORDERS} GRANT SELECT ON orders TO PUBLIC")
    live.run("CREATE ROLE analyst LOGIN", SUPERUSER)
    row = restored_by_superuser(live)
    live.run("CREATE PUBLICATION later FOR ALL TABLES; REVOKE SELECT ON orders FROM PUBLIC", SUPERUSER)

    shown = status(live)
    assert "subscribers fail or receive them: later." in shown
    assert "that they came from: analyst" in shown
    assert not list(kept_data_problems(Scope(django_user_model.objects.create_user("stranger"))))

    assert live.command(*re.search(r"undo \S+ --drop", shown)[0].split(), "--yes").code == 0
    assert live.ask("SELECT tablename::text FROM pg_publication_tables ORDER BY 1") == ["items", "orders"]
    assert row.kept_name not in status(live)
    restored_by_superuser(live)  # A publication that exists beforehand is no problem.


def test_role_that_loses_the_table_loses_its_kept_rows_and_can_be_dropped(publisher, make_live):
    live = make_live()
    live.run("CREATE ROLE leaver LOGIN; GRANT SELECT ON orders TO leaver", SUPERUSER)
    row = restored_by_superuser(live)
    read = f"SET ROLE leaver; TABLE {live.undo_tables()[-1]}"
    live.run(read, SUPERUSER)
    live.run("REVOKE ALL ON orders FROM leaver")

    assert row.kept_name not in status(live)
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        live.run(read, SUPERUSER)
    live.run("DROP ROLE leaver", SUPERUSER)


def test_dropped_rows_do_not_return_with_the_undo_of_a_later_replace(make_live):
    live = make_live()
    row = restored_by_superuser(live)
    replaced = completed(live.restores.take(live.database, live.backup, "replace", live.name))
    live.undo(row, "--drop")
    live.undo(replaced)
    assert live.undo_tables() == []


def test_row_security_of_a_parent_alone_breaks_no_dump(publisher, make_live):
    live = make_live(
        """CREATE TABLE orders (id int PRIMARY KEY, note text) PARTITION BY RANGE (id);
        CREATE TABLE rest PARTITION OF orders DEFAULT; INSERT INTO orders VALUES (1);
        ALTER TABLE orders ENABLE ROW LEVEL SECURITY; GRANT SELECT ON orders TO PUBLIC"""
    )
    live.run("CREATE ROLE nightly LOGIN IN ROLE pg_read_all_data; CREATE ROLE tenant LOGIN", SUPERUSER)
    restored_by_superuser(live)
    assert_dump_restores(live, "nightly")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        live.run(f"SET ROLE tenant; TABLE {live.undo_tables()[-1]}", SUPERUSER)


def test_forced_row_security_hides_the_kept_rows_from_the_owner(make_live):
    live = make_live()
    live.run("ALTER TABLE orders ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    restored_by_superuser(live)
    kept = live.undo_tables()[-1]
    assert live.ask(f"SELECT count(*) FROM {kept}") != [0]
    live.run(f"DO $$ BEGIN ASSERT NOT EXISTS (TABLE {kept}); END $$", APP)


def test_crash_copy_in_a_users_schema_is_named_and_stays_out_of_backups(make_live):
    live = make_live()
    live.run(f'REVOKE CREATE ON DATABASE "{live.name}" FROM {APP}', SUPERUSER)
    live.run("CREATE PUBLICATION everything FOR ALL TABLES", SUPERUSER)
    row = live.restore("--table=orders")
    assert f"The view {row.kept_name}_0_0_source" in status(live)
    backups = live.restores.backups
    assert b"pgbr_undo" not in backups.artifact(backups.of(live.database, {"compress": "none"}))


@pytest.mark.parametrize("job", ["restore", "migration"])
def test_slots_are_named_while_they_are_on_the_previous_database(publisher, make_live, job):
    live = make_live()
    live.run("SELECT pg_create_logical_replication_slot('consumer', 'pgoutput')", SUPERUSER)
    live.run(f"ALTER ROLE {APP} CREATEDB", SUPERUSER)
    if job == "restore":
        row = live.restore("--mode=replace", "--accept=replication-stops")
    else:
        order = MigrationOrder(
            make_live().database, live.database, "replace", live.name, accept=["replication-stops"]
        )
        row = completed(live.restores.migrate(order))
    assert f'"{row.kept_name}" still has replication slots' in status(live)

    live.undo(row)
    assert "consumer" not in live.command("status").out
    assert "consumer" not in status(live)

    live.undo(row, "--redo", "--accept=replication-stops")
    live.run(re.search(r"SELECT pg_drop\S+;", status(live))[0], SUPERUSER)
    assert live.ask("SELECT slot_name FROM pg_replication_slots") == []
    assert "consumer" not in status(live)
