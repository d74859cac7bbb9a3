"""A job stops before it gives or takes access to a database that is in use. Logins are the judge."""

import psycopg
import pytest
from django.urls import reverse

from jobs.models import RestoreJob
from tests import servers
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number
from tests.jobs.restore.test_access_check import ODD, abilities, follow
from tests.jobs.restore.test_access_check import server as server
from tests.jobs.restore.test_access_check import shop as shop
from tests.jobs.restore.test_roles import CREATE, LOGIN, run

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

REVOKE = "REVOKE ALL ON orders FROM writers"
GRANT = "GRANT SELECT ON orders TO stranger"
REPLACE, CLEAN = ["--mode=replace"], ["--mode=existing", "--clean"]


def risks_in(check):
    return {finding["risk"]["name"] for finding in check["findings"] if finding["risk"]}


def risks_of(row):
    return {risk.name: risk.accepted for risk in row.found_risks}


def can_read(shop, login, table="orders"):
    try:
        run(shop.server, f"TABLE {table}", shop.name, login)
    except psycopg.errors.InsufficientPrivilege:
        return False
    return True


@pytest.mark.parametrize("options", [REPLACE, CLEAN], ids=["replace", "clean"])
@pytest.mark.parametrize(
    ("change", "risk", "login"), [(REVOKE, "access-gained", "web"), (GRANT, "access-lost", "stranger")]
)
def test_changed_privilege_stops_the_check_and_the_worker_until_it_is_accepted(
    cli, shop, options, change, risk, login
):
    backup = cli.backup(shop)
    shop.execute(change)
    could_read = can_read(shop, login)

    assert f"--accept {risk}" in cli.refused(backup, shop, *options)
    mode, flags = options[0].removeprefix("--mode="), {"clean": options is CLEAN}
    row = cli.restores.take(shop.registration, backup, mode, shop.name, flags)
    assert (row.status, risks_of(row)) == ("failed", {risk: False})
    assert login in row.error
    assert can_read(shop, login) == could_read

    row = cli.run(backup, shop, *options, "--accept", risk)
    assert (row.status, risks_of(row), row.unfinished) == ("completed", {risk: True}, False)
    assert can_read(shop, login) != could_read


@pytest.mark.parametrize("format", ["custom", "plain"])
@pytest.mark.parametrize(
    ("earlier", "later"),
    [
        ("SELECT 1", "CREATE POLICY hide ON notes AS RESTRICTIVE USING (id > 1)"),
        ("SELECT 1", 'ALTER POLICY "All" ON notes USING (id > 1)'),
        (
            'ALTER POLICY "All" ON notes USING (id > 1); CREATE POLICY open ON notes USING (true)',
            "DROP POLICY open ON notes",
        ),
    ],
    ids=["added", "narrowed", "dropped"],
)
def test_changed_policy_stops_a_replace(cli, shop, earlier, later, format):
    shop.execute(earlier)
    backup = cli.backup(shop, format=format)
    shop.execute(later)

    assert risks_in(cli.check(backup, shop)) == ({"access-gained"} if format == "custom" else set())
    row = cli.restores.take(shop.registration, backup, "replace", shop.name)

    assert (row.status, risks_of(row)) == ("failed", {"access-gained": False})
    assert run(shop.server, "TABLE notes", shop.name, "web") == []


def test_migration_over_a_database_stops_too(cli, shop):
    target = cli.target(None, shop.server, servers.SUPERUSER)
    cli.succeeds(shop, target, "--mode=new")
    target.execute(GRANT)
    assert "--accept access-lost" in cli.refused(shop, target, "--mode=replace")
    cli.succeeds(shop, target, "--mode=replace", "--accept=access-lost")
    assert not can_read(target, "stranger")


def test_unchanged_access_needs_no_acceptance_however_often_it_is_restored(cli, shop):
    # PostgreSQL prints this condition differently once it has been restored.
    shop.execute("CREATE POLICY listed ON orders USING (note::varchar IN ('a', 'b'))")
    shop.execute("ALTER DEFAULT PRIVILEGES FOR ROLE owners GRANT SELECT ON TABLES TO bi")
    backup, expected = cli.backup(shop), abilities(shop)
    shop.execute("CREATE TABLE later (); GRANT SELECT ON later TO stranger")
    for options in (REPLACE, CLEAN, REPLACE):
        row = cli.run(backup, shop, *options)
        assert (row.status, row.risks) == ("completed", None), row.error
    assert abilities(shop) == expected
    assert undo(cli, row).code == 0


def test_script_that_has_changed_the_live_database_is_unfinished(cli, shop):
    row = cli.run(cli.file(f"{GRANT};".encode()), shop, "--mode=existing")
    assert can_read(shop, "stranger")
    assert (row.needs_attention, risks_of(row)) == (True, {"access-differs": False})
    row = cli.run(cli.file(f"{REVOKE};".encode()), shop, "--mode=existing", "--accept=access-differs")
    assert (row.status, row.needs_attention) == ("completed", False)


def undo(cli, row, *options):
    return cli.call("undo_restore", str(row.pk), *options, "--yes", "--user", row.user.username)


def test_undo_stops_at_a_later_revocation_but_not_at_what_the_job_changed(cli, shop):
    backup = cli.backup(shop)
    shop.execute(GRANT)
    row = cli.run(backup, shop, "--accept=access-lost")
    assert [undo(cli, row).code, undo(cli, row, "--redo").code] == [0, 0]
    shop.execute(REVOKE)

    said = undo(cli, row)
    assert said.code
    assert "--accept access-gained" in said.err
    assert not can_read(shop, "web")

    assert undo(cli, row, "--accept=access-gained").code == 0
    assert can_read(shop, "web")


def test_undo_stops_if_a_locked_table_hides_its_policy(cli, shop):
    shop.execute("CREATE TABLE guarded (id int); CREATE POLICY own ON guarded USING (id > 0)")
    row = cli.run(cli.backup(shop), shop)
    shop.execute(REVOKE)
    with psycopg.connect(shop.server.superuser_url(shop.name)) as migration:
        migration.execute("LOCK TABLE guarded")
        assert "--accept access-gained" in undo(cli, row).err
    assert not can_read(shop, "web")


def test_undo_page_offers_to_accept_the_risk(cli, shop, client, user):
    row = cli.run(cli.backup(shop), shop)
    shop.execute(REVOKE)
    client.force_login(user)
    url = reverse("admin:jobs_restorejob_undo", args=[row.pk])

    assert 'value="access-gained"' in client.post(url, {"word": shop.name}).text
    assert not can_read(shop, "web")
    client.post(url, {"word": shop.name, "accept": "access-gained"})
    assert can_read(shop, "web")


@pytest.fixture
def leaver(shop):
    run(shop.server, f"CREATE ROLE leaver {LOGIN} IN ROLE writers")
    yield
    run(shop.server, "DROP ROLE IF EXISTS leaver")


@pytest.mark.usefixtures("leaver")
def test_copy_does_not_bring_back_a_revoked_membership(cli, shop):
    backup = cli.backup(shop)
    run(shop.server, "REVOKE writers FROM leaver")
    row = cli.run(backup, shop, "--as", cli.new_name(shop), CREATE)
    assert not can_read(shop, "leaver")
    assert (row.status, row.risks, row.warnings) == ("completed", None, [])


@pytest.mark.usefixtures("leaver")
def test_copy_stops_before_a_dropped_login_rejoins_a_live_group(cli, shop):
    backup, options = cli.backup(shop), ("--as", cli.new_name(shop), CREATE)
    run(shop.server, "DROP ROLE leaver")
    assert "--accept dropped-role" in cli.refused(backup, shop, *options)
    assert not RestoreJob.objects.exists()
    cli.succeeds(backup, shop, *options, "--accept=dropped-role")
    assert can_read(shop, "leaver")


def test_returning_table_that_the_new_role_cannot_use_is_unfinished(cli, shop):
    backup = cli.backup(shop)
    shop.execute(f"REVOKE ALL ON orders, {ODD} FROM writers; DROP TABLE notes")
    shop.execute(f"GRANT SELECT, INSERT, UPDATE ON orders, {ODD} TO stranger")

    row = cli.run(backup, shop, "--table=notes")

    assert (row.needs_attention, risks_of(row)) == (True, {"access-differs": False})
    assert not can_read(shop, "stranger", "notes")
    follow(shop, row.warnings)
    assert run(shop.server, "TABLE notes", shop.name, "stranger") == [1]


def test_refused_setting_leaves_the_job_unfinished(cli):
    source = cli.target("CREATE TABLE orders ()")
    source.execute(f'ALTER DATABASE "{source.name}" SET log_statement = ddl')
    backup, name = cli.backup(source), cli.new_name(source)

    row = cli.run(backup, source, "--as", name)

    assert (row.needs_attention, risks_of(row)) == (True, {"steps-left": False})
    assert number(source.server, name, "SHOW log_statement") == "none"
    row = cli.run(backup, source, "--as", cli.new_name(source), "--accept=steps-left")
    assert (row.status, row.needs_attention) == ("completed", False)


def test_policy_that_was_dropped_with_a_table_returns_without_a_risk(cli, shop):
    shop.execute('ALTER POLICY "All" ON notes USING (NOT EXISTS (SELECT FROM orders))')
    backup = cli.backup(shop)
    shop.execute("DROP TABLE orders CASCADE")

    assert cli.run(backup, shop, "--table=orders").risks is None

    assert run(shop.server, "TABLE notes", shop.name, "web") == [1]


@pytest.mark.parametrize("quoted", [False, True])
def test_policies_that_are_printed_differently_once_restored_are_no_risk(cli, shop, quoted):
    conditions = [
        "EXISTS (SELECT 'x' FROM orders WHERE orders.id = notes.id)",
        "id NOT BETWEEN 1 AND 5 OR id = 3",
        "id BETWEEN 1 AND 5 AND (id, kind) = (1, 'a') AND NOT (id BETWEEN 7 AND 8 AND true)",
        "id IN (id + 1, id + 2, id + 3)",
        "kind IN ('a]', 'it''s (b)') AND kind NOT IN (current_user, 'c', 'd')",
        "id::float8 = ANY (ARRAY[1.5, -2]) OR id::bigint IN (1, 2) OR kind::char(3) IN ('a', 'b')",
        "CASE kind WHEN 'a' THEN true END OR id = nullif(current_setting('app.id', true), '')::int",
        "kind IN (SELECT 'a' UNION SELECT NULL UNION SELECT 'b'::varchar) OR id IN (SELECT -1)",
    ]
    shop.execute("ALTER TABLE notes ADD kind varchar(9)")
    for position, condition in enumerate(conditions):
        shop.execute(f"CREATE POLICY p{position} ON notes USING ({condition})")
    backup = cli.backup(shop, quote_all_identifiers=quoted)

    cli.succeeds(backup, shop)

    assert risks_in(cli.check(backup, shop)) == set()


def test_privileges_are_compared_while_a_lock_hides_the_policies(cli, shop):
    shop.execute('ALTER POLICY "All" ON notes USING (id > 0)')
    backup = cli.backup(shop)
    shop.execute(REVOKE)

    with psycopg.connect(shop.server.superuser_url(shop.name)) as holder:
        holder.execute("LOCK notes")
        row = cli.restores.take(shop.registration, backup, "replace", shop.name)
        holder.close()

    assert not can_read(shop, "web")
    assert risks_of(row) == {"access-gained": False}
    assert "notes" not in row.found_risks[0].message


@pytest.mark.parametrize(
    ("option", "format"), [("security_invoker", "custom"), ("security_barrier", "plain")]
)
def test_view_that_would_lose_a_security_option_stops_a_replace(cli, shop, option, format):
    options = "SELECT reloptions FROM pg_class WHERE relname = 'shown'"
    shop.execute(f"CREATE VIEW shown AS TABLE notes; CREATE VIEW kept WITH ({option}) AS TABLE notes")
    backup = cli.backup(shop, format=format)
    shop.execute(f"ALTER VIEW shown SET ({option} = true)")

    assert risks_in(cli.check(backup, shop)) == ({"access-gained"} if format == "custom" else set())
    row = cli.restores.take(shop.registration, backup, "replace", shop.name)
    assert (row.status, risks_of(row)) == ("failed", {"access-gained": False})
    assert "public.kept" not in row.error
    assert number(shop.server, shop.name, options) == [f"{option}=true"]

    row = cli.run(backup, shop, "--accept=access-gained")
    assert number(shop.server, shop.name, options) is None
    follow(shop, row.warnings)
    assert number(shop.server, shop.name, options) == [f"{option}=true"]


def test_returning_partition_is_unfinished_if_it_gives_access_that_was_revoked_on_its_parent(cli, shop):
    shop.execute("""CREATE TABLE events (id int) PARTITION BY LIST (id);
        CREATE TABLE events_1 PARTITION OF events DEFAULT;
        GRANT SELECT ON events, events_1 TO writers; GRANT SELECT ON events_1 TO stranger""")
    backup = cli.backup(shop)
    shop.execute("DROP TABLE events_1")
    assert cli.run(backup, shop, "--table=events_1").risks is None
    shop.execute("REVOKE ALL ON events FROM writers; DROP TABLE events_1")

    row = cli.run(backup, shop, "--table=events_1")

    assert (row.needs_attention, risks_of(row)) == (True, {"access-differs": False})
    follow(shop, row.warnings)
    assert not can_read(shop, "web", "events_1")
    assert can_read(shop, "stranger", "events_1")
