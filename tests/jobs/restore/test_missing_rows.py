"""A job stops before it empties a table whose rows the source lacks."""

import pytest

from tests.jobs.backup.standbys import DATABASE, replicated
from tests.jobs.restore.cli import Target
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SHOP = "CREATE TABLE orders AS SELECT 1 AS id; CREATE UNLOGGED TABLE carts AS SELECT 2 AS id"


@pytest.fixture(scope="module")
def pair():
    with replicated(SHOP) as running:
        yield running


@pytest.fixture
def standby(cli, pair):
    return Target(pair.standby, DATABASE, cli.restores.backups.register(pair.url, "standby"))


@pytest.mark.parametrize(
    "options", [["--mode=replace"], ["--mode=existing", "--clean"]], ids=["replace", "clean"]
)
@pytest.mark.parametrize("job", ["restore", "migration"])
def test_job_stops_until_the_loss_is_accepted(cli, standby, job, options):
    source, target = cli.backup(standby) if job == "restore" else standby, cli.target(SHOP)

    assert "--accept rows-missing" in cli.refused(source, target, *options)
    assert target.rows()["public.carts"] == ["(2)"]

    cli.succeeds(source, target, *options, "--accept=rows-missing")
    assert target.rows() == {"public.orders": ["(1)"], "public.carts": []}
    cli.succeeds(source, target, *options)


def test_table_restore_keeps_the_rows_and_needs_no_acceptance(cli, standby):
    target = cli.target(f"{SHOP}; DELETE FROM orders")
    assert cli.run(cli.backup(standby), target, "--mode=existing", "--table=*").risks is None
    assert target.rows() == {"public.orders": ["(1)"], "public.carts": ["(2)"]}


def test_replace_stops_before_it_empties_a_table_whose_rows_an_uploaded_archive_excludes(cli):
    target = cli.target(SHOP)
    upload = cli.file(cli.backup(target, exclude_table_data=["orders"]))
    assert "--accept rows-missing" in cli.refused(upload, target, "--mode=replace")


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_replace_stops_before_it_empties_a_table_whose_rows_the_backup_excludes(cli, format):
    target = cli.target("""CREATE TABLE orders AS SELECT 1 AS id;
        CREATE TABLE events (id int) PARTITION BY LIST (id); CREATE TABLE early PARTITION OF events DEFAULT;
        INSERT INTO events VALUES (2)""")
    backup, rows = cli.backup(target, format=format, exclude_table_data=["events"]), target.rows()

    assert "--accept rows-missing" in cli.refused(backup, target, "--mode=replace")
    assert target.rows() == rows

    cli.succeeds(backup, target, "--mode=replace", "--accept=rows-missing")
    assert target.rows()["public.early"] == []
    cli.succeeds(backup, target, "--mode=replace")
