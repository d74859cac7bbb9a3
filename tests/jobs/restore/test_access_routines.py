"""The access check of functions, types and the database, and advice that must not lock anybody out."""

import psycopg
import pytest

from jobs.restore import processor, role_sources
from jobs.restore.access_check import check
from jobs.runtime.interface import JobFailed
from tests import servers
from tests.jobs.restore.cli import Target
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.test_access_check import after_load as after_load
from tests.jobs.restore.test_access_check import follow, named, reports, script_in
from tests.jobs.restore.test_access_check import server as server
from tests.jobs.restore.test_access_check import shop as shop
from tests.jobs.restore.test_managed_owners import CREATE, MANAGED, WEB, WORK, run_as, value
from tests.jobs.restore.test_managed_owners import cloud as cloud
from tests.jobs.restore.test_roles import run

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("options", [{}, {"format": "plain"}, {"quote_all_identifiers": True}], ids=str)
def test_statements_return_functions_types_and_the_database_to_an_existing_owner(cli, cloud, options):
    source, target = cloud.source(), cloud.target(cloud.start(17))
    target.server.execute(f"{WEB}; GRANT web TO admin WITH ADMIN TRUE, INHERIT FALSE, SET FALSE")
    warnings = cli.succeeds(cli.backup(source, **options), target, MANAGED, CREATE)
    assert value(target, "SELECT own.who()") == "admin"
    assert any('run as "admin"' in report and "own.who(" in report for report in reports(warnings))

    for report in reports(warnings):
        run_as("admin", target, script_in(report))

    assert value(target, "SELECT own.who()") == "web"
    run_as("web", target, f"{WORK}; ALTER TYPE own.mood ADD VALUE 'bad'; CREATE SCHEMA more")
    run_as("web", target, "ALTER DOMAIN own.amount SET DEFAULT 1; DROP PROCEDURE own.run; TABLE closed.notes")
    run_as("web", target, "ALTER SCHEMA own RENAME TO mine; COMMENT ON DATABASE shop IS 'ours'")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        run_as("web", target, "CREATE TABLE closed.more ()")


def test_function_of_an_owner_without_logins_is_named_if_it_runs_as_another_role(cli, cloud):
    source, target = cloud.source(), cloud.target(cloud.start(17))
    source.execute('ALTER ROUTINE own.who OWNER TO "Odd ""One"; GRANT EXECUTE ON FUNCTION own.who TO web')
    target.server.execute(f'{WEB}; GRANT web TO admin; CREATE ROLE "Odd ""One"')
    (report,) = reports(cli.succeeds(source, target, MANAGED))
    assert "own.who(n integer)" in report
    assert value(target, "SELECT own.who()") == "admin"
    follow(target, [report])
    assert value(target, "SELECT own.who()") == 'Odd "One'
    run_as("web", target, "SELECT own.who()")


def test_statements_that_close_a_database_keep_its_former_owner_in(cli, cloud):
    source = cloud.source()
    source.execute("REVOKE ALL ON DATABASE shop FROM PUBLIC")
    target = Target(source.server, "copy", cli.restores.backups.register(source.server.superuser_url("copy")))
    warnings = cli.succeeds(cli.backup(source), target, "--mode=new", "--preset=other")
    assert "admin" in named(warnings, "gained")
    follow(target, warnings)
    with pytest.raises(psycopg.OperationalError, match="permission denied"):
        run_as("admin", target, "SELECT 1")
    run_as("web", target, "CREATE TEMPORARY TABLE basket ()")


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_statements_that_enable_row_security_also_create_the_policies(cli, shop, after_load, format):
    shop.execute(
        """INSERT INTO notes VALUES (2), (3);
        CREATE POLICY "a b" ON notes AS RESTRICTIVE FOR SELECT USING (id::text NOT LIKE '2%')"""
    )
    after_load(
        'DROP POLICY "All" ON notes; DROP POLICY "a b" ON notes; ALTER TABLE notes DISABLE ROW LEVEL SECURITY'
    )
    target = cli.target(None, shop.server, servers.SUPERUSER)
    warnings = cli.succeeds(cli.backup(shop, format=format), target, "--mode=new")
    follow(target, warnings)
    assert run(shop.server, "TABLE notes", target.name, "web") == [1, 3]
    assert run(shop.server, "TABLE notes", target.name, "bi") == []


def test_unreadable_saved_roles_are_mentioned(cli, shop, monkeypatch):
    def fail(_text):
        raise JobFailed("The file is corrupt.")

    backup = cli.backup(shop)
    monkeypatch.setattr(processor, "is_source_server", lambda *_: False)
    for module in (check, role_sources):
        monkeypatch.setattr(module, "parse_roles", fail)
    (report,) = reports(cli.succeeds(backup, shop, "--mode=replace"))
    assert "The file is corrupt." in report


def test_switch_over_warns_if_the_new_credentials_cannot_back_up(cli, cloud):
    source, target = cloud.source(), cloud.target(cloud.start(17))
    source.execute("ALTER TABLE ledger ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    row = cli.run(source, target, MANAGED, CREATE)
    command = ("switch_over", str(row.pk), "--check", "--user", row.user.username)
    assert "BYPASSRLS for table public.ledger" in cli.call(*command).err

    target.server.execute("ALTER ROLE admin BYPASSRLS")
    assert "BYPASSRLS" not in cli.call(*command).err
    cli.backup(target)
