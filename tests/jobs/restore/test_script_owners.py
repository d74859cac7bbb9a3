"""The check says beforehand if the application will not own its tables or its database."""

from __future__ import annotations

import re

import psycopg
import pytest

from jobs.models import RestoreJob
from jobs.restore.check import check_restore
from jobs.restore.enqueue import RestoreOrder
from tests.jobs.restore.cli import Cli, Target, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.servers import APP, RESTORER, SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

PAGES = "CREATE EXTENSION citext; CREATE TABLE pages (id serial PRIMARY KEY, title citext);"


def use_as_application(target: Target) -> None:
    with psycopg.connect(target.server.url(target.name, APP)) as session:
        session.execute("INSERT INTO pages DEFAULT VALUES; ALTER TABLE pages ADD b int; CREATE TABLE tags ()")


def statement_in(warning: str) -> str:
    return str(re.findall(r"ALTER DATABASE .*?;", warning)[0])


@pytest.mark.parametrize("login", [SUPERUSER, RESTORER])
@pytest.mark.parametrize("contents", [PAGES, ""], ids=["working", "empty"])
def test_script_without_owners_is_advised_to_run_as_the_application(
    cli: Cli, contents: str, login: str
) -> None:
    script = cli.dump(cli.target(PAGES), "-O", "-x")
    target = cli.target(contents, user=login)
    assert "`--role app`" in findings_text(cli.check(script, target), "warn")
    assert findings_text(cli.check(script, target, "--role=app"), "warn") == ""
    cli.succeeds(script, target, "--role=app")
    use_as_application(target)


@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_owners_that_an_option_omits_get_the_same_advice(cli: Cli, kind: str) -> None:
    target = cli.target(PAGES, user=SUPERUSER)
    dump = cli.dump(target, f"--format={kind}")
    assert findings_text(cli.check(dump, target), "warn") == ""
    assert "`--role app`" in findings_text(cli.check(dump, target, "--no-owner"), "warn")
    cli.succeeds(dump, target, "--no-owner", "--role=app")
    use_as_application(target)


def test_application_that_owns_only_its_tables_is_first_given_the_database(cli: Cli) -> None:
    target = cli.target(PAGES, user=SUPERUSER)
    target.execute(f'ALTER DATABASE "{target.name}" OWNER TO {SUPERUSER}')
    script = cli.dump(target, "-O", "-x")
    target.execute(statement_in(findings_text(cli.check(script, target), "warn")))
    cli.succeeds(script, target, "--role=app")
    use_as_application(target)


def test_statements_that_need_a_superuser_get_a_step_of_their_own(cli: Cli) -> None:
    target = cli.target(PAGES, user=SUPERUSER)
    target.execute("CREATE EXTENSION pageinspect")
    script = cli.dump(target, "-O", "-x")
    warning = findings_text(cli.check(script, target), "warn")
    assert "extension pageinspect" in warning
    ((before, after),) = re.findall(r"between (.*?;) and (.*?;)", warning)
    script.write_text(re.sub(r"(?m)^\w.*pageinspect.*", rf"{before} \g<0> {after}", script.read_text()))
    cli.succeeds(script, target, "--role=app")
    use_as_application(target)


def test_new_database_is_advised_to_go_to_the_owner_of_its_tables(cli: Cli) -> None:
    source = cli.target(PAGES)
    target = cli.target(None, user=SUPERUSER)
    assert findings_text(cli.check(cli.dump(source, "--create"), target), "warn") == ""
    assert findings_text(cli.check(cli.backup(source, format="plain"), target), "warn") == ""
    script = cli.dump(source)
    warning = findings_text(cli.check(script, target), "warn")
    cli.succeeds(script, target)
    target.execute(statement_in(warning))
    use_as_application(target)


def test_new_database_belongs_to_the_role_that_runs_the_script(cli: Cli) -> None:
    script = cli.dump(cli.target(PAGES), "-O", "-x")
    target = cli.target(None, user=SUPERUSER)
    cli.succeeds(script, target, "--role=app")
    use_as_application(target)


@pytest.mark.parametrize(
    "statement",
    [
        "SET ROLE app; SELECT lo_from_bytea(0, 'a'); CREATE MATERIALIZED VIEW shown AS TABLE pages",
        "CREATE EXTENSION pageinspect",
        "CREATE PUBLICATION everything FOR ALL TABLES",
        "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET log_statement = 'none' RETURN 1",
        "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO app",
    ],
    ids=["ordinary", "extension", "publication", "setting", "default privileges"],
)
def test_role_is_suggested_only_if_it_can_run_the_whole_script(cli: Cli, statement: str) -> None:
    target = cli.target(PAGES, user=SUPERUSER)
    target.execute(statement)
    script = cli.dump(target, "-O")
    order = RestoreOrder(
        target.registration, "", target.name, {}, upload=cli.restores.upload(script.read_bytes())
    )
    suggested = check_restore(order, by=cli.restores.backups.user).suggested_role
    works = cli.run(script, target, "--role=app").status == "completed"
    assert suggested == (APP if works else "")


def test_second_owner_is_named_and_no_role_is_suggested(cli: Cli) -> None:
    target = cli.target(PAGES, user=SUPERUSER)
    target.execute(f"SET ROLE {RESTORER}; SELECT lo_create(0)")
    upload = cli.restores.upload(cli.dump(target, "-O").read_bytes())
    order = RestoreOrder(target.registration, "", target.name, {}, upload=upload)
    result = check_restore(order, by=cli.restores.backups.user)
    assert f"keeps the access of {RESTORER}" in str(result.warnings)
    assert result.suggested_role == ""


@pytest.mark.parametrize("kind", ["custom", "plain"])
def test_roles_whose_grants_the_file_lacks_are_named_beforehand(cli: Cli, kind: str) -> None:
    target = cli.target("", user=SUPERUSER)
    target.execute(f"CREATE TABLE pages (id int); GRANT SELECT ON pages TO {APP}")
    assert findings_text(cli.check(cli.dump(target, f"--format={kind}"), target), "warn") == ""
    dump = cli.dump(target, f"--format={kind}", "-x")
    assert "lose their access: app" in findings_text(cli.check(dump, target), "warn")
    cli.succeeds(dump, target, "--accept=access-lost")
    for statement in re.findall(r"GRANT .*;", "\n".join(RestoreJob.objects.get().warnings)):
        target.execute(statement)
    target.execute(f"SET ROLE {APP}; TABLE pages")
