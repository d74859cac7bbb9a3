"""A copy on another server is unfinished if its logins cannot work as they do in the source."""

import pytest

from tests import servers
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.test_access_check import follow
from tests.jobs.restore.test_access_risks import risks_of
from tests.jobs.restore.test_roles import CREATE, LOGIN, dump_of, run
from tests.jobs.restore.test_roles import empty as empty
from tests.jobs.restore.test_roles import spares as spares
from tests.servers import RESTORER, SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ROLES = f"CREATE ROLE web {LOGIN}; CREATE ROLE readers;"
JOIN = "GRANT readers TO web;"
SETTING = "ALTER ROLE web SET timezone = 'Asia/Tokyo';"
NOTES = """
    CREATE TABLE notes AS SELECT generate_series(1, 3) AS id; GRANT SELECT ON notes TO web;
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY open ON notes TO web USING (true);
    CREATE POLICY hide ON notes AS RESTRICTIVE TO readers USING (id = 1)
"""


@pytest.fixture(scope="module")
def source():
    server = servers.private(17)
    run(server, ROLES + JOIN + SETTING + "GRANT pg_monitor TO web; CREATE ROLE batch BYPASSRLS")
    for name, statements in (("shop", NOTES), ("other", "CREATE TABLE t (); GRANT ALL ON t TO batch")):
        server.create_database(name, SUPERUSER)
        run(server, statements, name)
    yield server
    servers.discard(server)


def migrate(cli, source, server, *options):
    target = cli.target(None, server, SUPERUSER)
    return target, cli.run(dump_of(cli, source, "shop", "migration"), target, *options)


@pytest.mark.parametrize("options", [[], [CREATE], ["--no-owner"]], ids=["default", "create", "no-owner"])
def test_login_that_sees_more_rows_without_its_group_is_unfinished(cli, source, empty, options):
    run(empty, ROLES + SETTING)

    target, row = migrate(cli, source, empty, *options)

    assert run(empty, "TABLE notes", target.name, "web") == [1, 2, 3]
    assert (row.needs_attention, risks_of(row)) == (True, {"steps-left": False})
    assert "web in readers" in row.found_risks[0].message


@pytest.mark.parametrize("options", [[], [CREATE]], ids=["default", "create"])
def test_login_without_its_settings_is_unfinished(cli, source, empty, options):
    run(empty, ROLES + JOIN)

    target, row = migrate(cli, source, empty, *options)

    assert run(empty, "SHOW timezone", target.name, "web") != ["Asia/Tokyo"]
    assert (row.needs_attention, risks_of(row)) == (True, {"steps-left": False})
    assert "of web" in row.found_risks[0].message
    assert "Tokyo" not in " ".join(row.warnings)
    assert not migrate(cli, source, empty, *options, "--accept=steps-left")[1].needs_attention


def test_roles_with_other_values_and_without_unrelated_groups_need_no_acceptance(cli, source, empty):
    run(empty, ROLES + JOIN + "ALTER ROLE web SET timezone = 'UTC'")

    target, row = migrate(cli, source, empty)

    assert (row.status, row.risks) == ("completed", None)
    assert run(empty, "TABLE notes", target.name, "web") == [1]


def test_default_privileges_that_open_a_copy_are_unfinished_unless_privileges_are_left_out(
    cli, source, empty
):
    run(empty, f"{ROLES} {JOIN} {SETTING} CREATE ROLE stranger {LOGIN}")
    backup, targets = dump_of(cli, source, "other"), []
    run(empty, "CREATE ROLE batch BYPASSRLS")
    for _ in range(2):
        targets.append(cli.target("", empty, SUPERUSER))
        targets[-1].execute("ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO stranger")
    exact, plain = targets
    options = ("--mode=existing", "--no-single-transaction")

    row = cli.run(backup, exact, *options)

    assert run(empty, "TABLE t", exact.name, "stranger") == []
    assert (row.needs_attention, risks_of(row)) == (True, {"access-differs": False})
    follow(exact, row.warnings)
    assert run(empty, "SELECT has_table_privilege('stranger', 't', 'SELECT')", exact.name) == [False]
    assert cli.run(backup, plain, *options, "--no-privileges").risks is None


def test_created_role_without_its_attribute_is_unfinished(cli, source, empty):
    run(empty, "ALTER ROLE restorer CREATEROLE")

    row = cli.run(dump_of(cli, source, "other"), cli.target(None, empty, RESTORER), CREATE, "--no-owner")

    assert run(empty, "SELECT rolbypassrls FROM pg_roles WHERE rolname = 'batch'") == [False]
    assert (row.needs_attention, risks_of(row)) == (True, {"steps-left": False})


def test_login_that_bypasses_row_security_only_in_the_copy_is_unfinished(cli, source, empty):
    run(empty, f"{ROLES} {JOIN} {SETTING} ALTER ROLE web BYPASSRLS")

    target, row = migrate(cli, source, empty)

    assert run(empty, "TABLE notes", target.name, "web") == [1, 2, 3]
    assert (row.needs_attention, "BYPASSRLS" in row.found_risks[0].message) == (True, True)
