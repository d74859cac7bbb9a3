"""The access check, judged by PostgreSQL's own privilege functions and by running its statements."""

import random
import re
from itertools import product

import pytest
from django.urls import reverse

from jobs.migrate import processor
from jobs.models import MigrationJob, Notification
from jobs.restore import apply
from jobs.restore.access_check import check
from jobs.runtime.control import Stop, Stopped
from tests import servers
from tests.jobs.migrate.moves import before
from tests.jobs.notifications.conftest import collect_notifications
from tests.jobs.notifications.conftest import make_target as make_target
from tests.jobs.notifications.conftest import sink as sink
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.test_roles import LOGIN, run

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ACCEPT = "--accept=access-gained,access-lost"
ROLES = f"""
    CREATE ROLE owners; CREATE ROLE writers; CREATE ROLE team IN ROLE writers;
    CREATE ROLE migrator {LOGIN} IN ROLE owners; CREATE ROLE web {LOGIN} IN ROLE team;
    CREATE ROLE "Prüfer ""1"" x" {LOGIN}; CREATE ROLE stranger {LOGIN};
    CREATE ROLE bi {LOGIN} IN ROLE pg_read_all_data;
"""
AUDITOR = '"Prüfer ""1"" x"'
ODD = '"Sales; EU"."a.b  TO ""c"""'
SHOP = f"""
    CREATE SCHEMA "Sales; EU" AUTHORIZATION owners; GRANT CREATE ON SCHEMA public TO owners;
    SET ROLE owners;
    CREATE TABLE orders (id serial, note text); CREATE TABLE {ODD} (id int GENERATED ALWAYS AS IDENTITY);
    CREATE TABLE notes AS SELECT 1 AS id; CREATE VIEW recent AS TABLE orders;
    CREATE FUNCTION total("a) TO b" text[], "user" "char", OUT n int) RETURN 1;
    GRANT USAGE ON SCHEMA "Sales; EU" TO writers; GRANT USAGE ON orders_id_seq TO writers;
    GRANT SELECT, INSERT, UPDATE ON orders, notes, {ODD} TO writers; GRANT SELECT (id) ON orders TO {AUDITOR};
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY; CREATE POLICY "All" ON notes TO writers USING (true);
    RESET ROLE;
"""
ABILITIES = """
    WITH c AS (SELECT oid, oid::regclass::text AS name, relkind, relowner FROM pg_class WHERE oid > 16383)
    SELECT ARRAY[rolname, ability] FROM pg_roles r, LATERAL (
        SELECT name || ' ' || p FROM c, unnest('{SELECT,INSERT,UPDATE,DELETE,TRUNCATE}'::text[]) p
            WHERE relkind IN ('r', 'v') AND has_table_privilege(r.oid, c.oid, p)
        UNION SELECT name || ' id' FROM c WHERE CASE WHEN relkind IN ('r', 'v')
            THEN has_column_privilege(r.oid, c.oid, 'id', 'SELECT') END
        UNION SELECT name || ' owner' FROM c
            WHERE relkind IN ('r', 'v') AND pg_has_role(r.oid, relowner, 'USAGE')
        UNION SELECT 'function' WHERE has_function_privilege(r.oid, 'total(text[], "char")', 'EXECUTE')
        UNION SELECT 'sequence ' || p FROM unnest('{USAGE,SELECT,UPDATE}'::text[]) p
            WHERE has_sequence_privilege(r.oid, 'orders_id_seq', p)
        UNION SELECT s || ' ' || p FROM unnest(ARRAY['public', 'Sales; EU']) s,
            unnest('{USAGE,CREATE}'::text[]) p WHERE has_schema_privilege(r.oid, s, p)
    ) AS a (ability) WHERE rolcanlogin AND NOT rolsuper
"""
GRANTABLE = [
    *product(["ALL", "SELECT", "INSERT, DELETE", "SELECT (id)"], ["orders", "recent", ODD]),
    *product(["ALL", "USAGE"], ["SEQUENCE orders_id_seq", 'SCHEMA "Sales; EU"', "SCHEMA public"]),
    *product(["ALL", "EXECUTE"], ["FUNCTION total"]),
]


@pytest.fixture(scope="module")
def server():
    made = servers.private(17)
    run(made, ROLES)
    yield made
    servers.discard(made)


@pytest.fixture
def shop(cli, server):
    made = cli.target("", server, servers.SUPERUSER)
    made.execute(SHOP)
    return made


@pytest.fixture
def after_load(monkeypatch, server):
    """Return a function that makes the next loads end with some statements, as a faulty restore might."""

    def spoil(statements):
        def execute(_lock, destination, _loader):
            run(server, statements, destination.conninfo.dbname)

        monkeypatch.setattr(apply, "_require_complete", execute)

    return spoil


def abilities(target):
    return {tuple(pair) for pair in run(target.server, ABILITIES, target.name)}


def reports(warnings):
    return [warning for warning in warnings if warning.startswith("Access check")]


def named(warnings, verb):
    found = re.search(rf"Access check: (.*) {verb} access", "\n".join(warnings))
    return set(re.split(", | and ", found[1])) if found else set()


def script_in(text):
    return text.partition("as an administrator:\n")[2]


def follow(target, warnings):
    for warning in reports(warnings):
        target.execute(script_in(warning))


def random_changes(draw, count):
    statements = []
    for privileges, name in draw.choices(GRANTABLE, k=count):
        role = draw.choice(["writers", "writers", "team", "web", AUDITOR, "stranger", "PUBLIC"])
        grant, revoke = f"GRANT {privileges} ON {name} TO", f"REVOKE {privileges} ON {name} FROM"
        statements.append(f"{draw.choice([grant, revoke])} {role};")
    return "".join(statements)


@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(6, 60))]
)
def test_named_logins_are_those_whose_access_changed_and_the_statements_restore_it(
    cli, shop, after_load, seed
):
    draw = random.Random(seed)  # noqa: S311
    shop.execute(random_changes(draw, 12))
    expected = abilities(shop)
    backup = cli.backup(shop, format=["custom", "plain"][seed % 2])
    after_load(random_changes(draw, 6) + draw.choice(["", "ALTER TABLE orders OWNER TO stranger"]))
    target, mode = shop, "replace"
    if seed % 3:
        target, mode = cli.target(None, shop.server, servers.SUPERUSER), "new"

    warnings = cli.succeeds(backup, target, "--mode", mode, ACCEPT)

    actual = abilities(target)
    assert named(warnings, "lost") == {login for login, _ in expected - actual}
    assert named(warnings, "gained") == {login for login, _ in actual - expected}
    follow(target, warnings)
    assert abilities(target) == expected, warnings


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_exact_restore_gets_no_warning(cli, shop, format):
    shop.execute("ALTER TABLE notes FORCE ROW LEVEL SECURITY; REVOKE DELETE ON orders FROM owners")
    # PostgreSQL prints this condition differently once it has been restored.
    shop.execute("CREATE POLICY listed ON orders USING (note::varchar IN ('a', 'b'))")
    shop.execute("ALTER DEFAULT PRIVILEGES FOR ROLE owners GRANT SELECT ON TABLES TO bi")
    backup = cli.backup(shop, format=format)
    shop.execute(
        "DROP TABLE notes; ALTER TABLE orders ADD later int; GRANT SELECT (later) ON orders TO stranger"
    )
    assert reports(cli.succeeds(backup, shop, "--as", cli.new_name(shop))) == []
    assert reports(cli.succeeds(backup, shop, "--mode=replace")) == []


@pytest.mark.parametrize("options", [["--mode=replace"], ["--mode=existing", "--clean"]])
def test_grant_and_revocation_after_the_backup_are_reported(cli, shop, options):
    backup = cli.backup(shop)
    shop.execute("GRANT SELECT ON orders TO stranger; REVOKE ALL ON orders FROM writers")
    expected = abilities(shop)
    warnings = cli.succeeds(backup, shop, *options, ACCEPT)
    assert (named(warnings, "lost"), named(warnings, "gained")) == ({"stranger"}, {"web"})
    follow(shop, warnings)
    assert run(shop.server, "TABLE orders", shop.name, "stranger") == []
    assert abilities(shop) == expected


@pytest.mark.parametrize(
    ("change", "login", "table"),
    [
        ("ALTER TABLE orders ENABLE ROW LEVEL SECURITY", "web", "orders"),
        ("ALTER TABLE notes FORCE ROW LEVEL SECURITY", "migrator", "notes"),
        ("CREATE POLICY hide ON notes AS RESTRICTIVE USING (id > 1)", "web", "notes"),
        ('ALTER POLICY "All" ON notes USING (id > 1)', "web", "notes"),
    ],
    ids=["enabled", "forced", "restrictive", "condition"],
)
def test_row_security_added_after_the_backup_is_reported(cli, shop, change, login, table):
    shop.execute("INSERT INTO orders DEFAULT VALUES")
    backup = cli.backup(shop)
    shop.execute(change)
    warnings = cli.succeeds(backup, shop, "--mode=replace", ACCEPT)
    assert run(shop.server, f"SELECT id FROM {table}", shop.name, login) == [1]
    follow(shop, warnings)
    assert run(shop.server, f"SELECT id FROM {table}", shop.name, login) == []


def test_default_privileges_changed_after_the_backup_are_reported(cli, shop):
    alter = "ALTER DEFAULT PRIVILEGES FOR ROLE owners"
    defaults = """SELECT concat_ws(' ', defaclnamespace::regnamespace, defaclobjtype, unnest(defaclacl))
        FROM pg_default_acl ORDER BY 1"""
    shop.execute(f"{alter} GRANT SELECT, DELETE ON TABLES TO web; {alter} GRANT USAGE ON SEQUENCES TO bi")
    backup = cli.backup(shop)
    shop.execute(f"""{alter} REVOKE DELETE ON TABLES FROM web; {alter} REVOKE ALL ON FUNCTIONS FROM PUBLIC;
        {alter} GRANT USAGE ON SEQUENCES TO bi WITH GRANT OPTION;
        {alter} IN SCHEMA "Sales; EU" GRANT SELECT ON TABLES TO {AUDITOR}""")
    expected = run(shop.server, defaults, shop.name)
    shop.execute(f"CREATE SCHEMA later; {alter} IN SCHEMA later GRANT SELECT ON TABLES TO web")
    error = cli.fails(backup, shop, "--mode=replace")
    assert 'Prüfer "1" x will no longer get SELECT on the tables that owners creates in Sales; EU' in error
    warnings = cli.succeeds(backup, shop, "--mode=replace", ACCEPT)
    assert run(shop.server, defaults, shop.name) != expected
    follow(shop, warnings)
    assert run(shop.server, defaults, shop.name) == expected


@pytest.mark.parametrize(
    ("fault", "verb", "login", "rows"),
    [
        ('ALTER POLICY "All" ON notes TO stranger', "lost", "web", [1]),
        ('ALTER POLICY "All" ON notes TO PUBLIC', "gained", "bi", []),
        ("ALTER TABLE notes DISABLE ROW LEVEL SECURITY", "gained", "bi", []),
    ],
)
def test_change_of_row_security_is_reported(cli, shop, after_load, fault, verb, login, rows):
    after_load(fault)
    target = cli.target(None, shop.server, servers.SUPERUSER)
    warnings = cli.succeeds(shop, target, "--mode=new")
    assert run(shop.server, "TABLE notes", target.name, login) != rows
    assert login in named(warnings, verb)
    follow(target, warnings)
    assert run(shop.server, "TABLE notes", target.name, login) == rows


def test_missing_logins_and_memberships_are_reported_but_not_other_applications(cli, shop):
    other = servers.private(17)
    try:
        run(other, f"CREATE ROLE owners; CREATE ROLE writers; CREATE ROLE web LOGIN; CREATE ROLE {AUDITOR}")
        target = cli.target(None, other, servers.SUPERUSER)
        warnings = cli.succeeds(cli.backup(shop), target, "--mode=new")
        assert named(warnings, "lost") == {"migrator", "web", 'Prüfer "1" x'}
        follow(target, warnings)
        assert abilities(target) == {one for one in abilities(shop) if one[0] not in ("bi", "stranger")}
    finally:
        cli.restores.made[:] = [one for one in cli.restores.made if one[0] is not other]
        servers.discard(other)


@pytest.mark.parametrize(("option", "login"), [("--no-privileges", "web"), ("--no-owner", "migrator")])
def test_loss_that_follows_from_an_option_stops_too_and_gets_one_line(cli, shop, option, login):
    backup = cli.backup(shop)
    assert "--accept access-lost" in cli.refused(backup, shop, "--mode=replace", option)
    (line,) = reports(cli.succeeds(backup, shop, "--mode=replace", option, ACCEPT))
    assert "\n" not in line
    assert login in named([line], "lost")


def test_recreated_table_is_checked(cli, shop):
    backup = cli.backup(shop)
    shop.execute("DROP TABLE notes")
    warnings = cli.succeeds(backup, shop, "--mode=existing", "--table=notes", "--no-privileges")
    assert named(warnings, "lost") == {"web"}


@pytest.mark.parametrize("step", ["read_access", "read_roles", "access_warnings"])
def test_failure_of_the_check_only_warns(cli, shop, monkeypatch, step):
    monkeypatch.setattr(check, step, lambda *_: 1 / 0)
    backup, rows = cli.backup(shop), shop.rows()
    shop.execute("DELETE FROM notes")
    (warning,) = reports(cli.succeeds(backup, shop, "--mode=replace"))
    assert "did not finish" in warning
    assert shop.rows() == rows


def test_loss_reaches_the_notification_and_switch_over_even_if_the_worker_stops_after_the_swap(
    cli, shop, after_load, monkeypatch, make_target, client, user
):
    def interrupt(*_):
        raise Stopped(Stop.SHUTDOWN)

    make_target()
    after_load(f"REVOKE ALL ON {ODD} FROM writers")
    before(monkeypatch, processor, "_with_writes", interrupt)
    target = cli.target(None, shop.server, servers.SUPERUSER)
    assert cli.run(shop, target, "--mode=new").status == "pending"
    cli.restores.run("migration").join(120)

    row = MigrationJob.objects.get(status="completed")
    collect_notifications()
    assert row.needs_attention
    assert named(Notification.objects.get(kind="failed").facts["warnings"], "lost") == {"web"}
    client.force_login(user)
    assert "web lost access" in client.get(reverse("admin:jobs_migrationjob_switch_over", args=[row.pk])).text
    job = (str(row.pk), "--user", user.username)
    assert "web lost access" in cli.call("switch_over", *job).err
    target.execute(script_in(cli.call("switch_over", *job, "--check").err).partition("warning:")[0])
    assert abilities(target) == abilities(shop)
