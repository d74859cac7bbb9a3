"""A backup of some schemas records what depends on them, and a restore names what it leaves missing."""

import psycopg
import pytest

from jobs.catalog.storages import default_storage
from jobs.models import Storage
from jobs.runtime.private_details import show_details
from pgbr.crypto import age
from tests import servers
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

PROVIDER = """
CREATE SCHEMA auth; CREATE TABLE auth.users (id int, plan int);
CREATE SCHEMA storage; CREATE TABLE storage.objects (owner int);
"""
APPLICATION = """
CREATE TABLE profiles (id int PRIMARY KEY); CREATE TABLE unrelated (); CREATE SEQUENCE plans;
CREATE FUNCTION welcome() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO public.profiles VALUES (NEW.id); RETURN NEW; END';
CREATE TRIGGER signup AFTER INSERT ON auth.users FOR EACH ROW EXECUTE FUNCTION welcome('s3cret');
CREATE POLICY "Own files" ON storage.objects FOR SELECT USING (owner IN (SELECT id FROM profiles));
ALTER TABLE storage.objects ADD FOREIGN KEY (owner) REFERENCES profiles;
ALTER TABLE auth.users ALTER plan SET DEFAULT nextval('plans');
CREATE VIEW auth.known WITH (security_barrier) AS TABLE profiles;
"""
RECIPE = ("--mode=existing", "--clean", "--preset=managed")


def definitions(cli, target):
    text = cli.dump(target, "--schema-only", "--exclude-schema=public").read_text()
    return [line for line in text.splitlines() if not line.startswith("\\")]


def script(row):
    """Return the SQL in a job's warnings, as the user who started the job sees it."""
    show_details(row, row.user)
    (warning,) = [one for one in row.warnings if "dependent objects" in one]
    return warning.partition("\n")[2]


@pytest.fixture
def project(cli):
    return cli.target(PROVIDER + APPLICATION)


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_restore_into_a_new_project_is_unfinished_and_its_statements_finish_it(cli, project, is_encrypted):
    keys = ()
    if is_encrypted:
        key = age.generate_key()
        Storage.objects.filter(pk=default_storage().pk).update(seal_to=age.public_key(key))
        keys = ("--key-file", str(cli.file(key.encode())))
    backup, target = cli.backup(project, schemas=["public"]), cli.target(PROVIDER)
    assert ("s3cret" in str(backup.manifest)) != is_encrypted

    row = cli.run(backup, target, *RECIPE, *keys)

    assert (row.status, row.needs_attention) == ("completed", True), row.error
    (risk,) = row.found_risks
    assert (risk.name, len(risk.objects)) == ("outside-objects", 5)
    assert "s3cret" not in str([row.risks, row.warnings])
    with psycopg.connect(target.server.url(target.name, servers.APP)) as session:
        session.execute(script(row).encode())
    assert definitions(cli, target) == definitions(cli, project)
    target.execute("INSERT INTO auth.users VALUES (7)")
    assert number(target.server, target.name, "SELECT id FROM profiles") == 7


def test_only_the_missing_objects_that_depend_on_restored_ones_count(cli, project):
    backup = cli.backup(project, schemas=["public"])
    assert cli.run(backup, project, "--table=profiles").risks is None
    project.execute("DROP TABLE profiles, unrelated CASCADE")
    assert cli.run(backup, project, "--table=unrelated").risks is None

    row = cli.run(backup, project, "--table=profiles", "--accept=outside-objects")

    assert (row.status, row.needs_attention) == ("completed", False), row.error
    assert "policy storage.objects Own files" in row.found_risks[0].objects
    assert "signup" not in row.found_risks[0].message


@pytest.mark.parametrize("job", ["restore", "migration"])
def test_selecting_a_schema_of_a_whole_source_names_them_too(cli, project, job):
    target = cli.target(PROVIDER)
    if job == "restore":
        row = cli.run(cli.backup(project), target, *RECIPE, "--schema=public")
    else:
        row = cli.run(project, target, *RECIPE, "--dump-schema=public")

    assert row.needs_attention, row.error
    target.execute(script(row))
    target.execute("INSERT INTO auth.users VALUES (7, 1)")
    assert number(target.server, target.name, "SELECT id FROM profiles") == 7
