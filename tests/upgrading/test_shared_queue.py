"""A worker of 1.5.0 that shares the queue restores a new backup whole, or changes nothing."""

import json
from dataclasses import replace

import pytest

from pgbr.crypto import age
from tests import servers
from tests.jobs.restore.conftest import number
from tests.upgrading.instance import installed
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

RELEASE = "26d20bb4"
SHOP = """
CREATE TABLE users AS SELECT 'real' AS email;
CREATE TABLE log (email text);
CREATE RULE audit AS ON UPDATE TO users DO ALSO INSERT INTO log VALUES (OLD.email);
ALTER DATABASE shop SET app.signing TO 'marker';
"""


@pytest.fixture
def server():
    running = servers.private(17)
    for name in ("shop", "staging"):
        running.create_database(name, servers.SUPERUSER)
    running.execute(SHOP, "shop")
    yield running
    servers.discard(running)


def test_encrypted_settings_are_restored_or_the_backup_is_not_imported(
    check_out, empty_database, server, tmp_path
):
    checkout, vault, key = check_out(RELEASE), tmp_path / "vault", tmp_path / "key"
    key.write_text(age.generate_key())
    with installed(checkout, empty_database(), server) as new:
        old = replace(new)
        old.run("storage", "add", "vault", "--directory", str(vault))
        old.run("storage", "encrypt", "vault", "--key-file", str(key), "--keep")
        new.upgrade()
        with new.working():
            backups = {
                name: new.result("backup", "shop", "--storage=vault", f"--format={name}")["id"]
                for name in ("custom", "plain")
            }
        assert not any(b"marker" in path.read_bytes() for path in vault.rglob("*") if path.is_file())

        with old.working():
            for name, backup in backups.items():
                old.run("restore", backup, "--into=shop", "--mode=new", f"--as={name}")
                assert number(server, name, "SHOW app.signing") == "marker"
                old.run("drill", backup)

    with installed(checkout, empty_database(), server) as old, old.working():
        old.run("storage", "add", "vault", "--directory", str(vault))
        imported = old.attempt("storage", "import", "vault")
        assert "upgrade pgbr" in imported.stdout + imported.stderr
        options = ("--into=shop", "--mode=new", "--as=imported", f"--key-file={key}")
        assert old.attempt("restore", backups["plain"], *options).returncode != 0
        old.run("restore", backups["custom"], *options)
        assert number(server, "imported", "SHOW app.signing") == "marker"


@pytest.mark.parametrize("scrubs", [True, False])
def test_a_refresh_fails_until_a_new_worker_runs_it(check_out, empty_database, server, tmp_path, scrubs):
    (tmp_path / "scrub.sql").write_text("UPDATE users SET email = 'nobody'")
    with installed(check_out(RELEASE), empty_database(), server) as new:
        old = replace(new)
        old.run("database", "add", "staging", "--url", server.superuser_url("staging"))
        refresh = ["--refresh=staging", "--yes", *[f"--refresh-sql={tmp_path}/scrub.sql"] * scrubs]
        old.run("schedule", "add", "nightly", "--database=shop", "--cron=0 0 29 2 *", *refresh)
        new.upgrade()

        def refreshes():
            jobs = map(json.loads, new.run("job", "list", "--json").splitlines())
            return [job for job in jobs if job["kind"] == "refresh" and job["status"] == "failed"]

        with old.working():
            old.run("schedule", "run", "nightly")
            (failed,) = until(refreshes, "the refresh has failed")
        assert "needs_a_worker_of_pgbr_2" in failed["error"]
        assert number(server, "staging", "SELECT to_regclass('users')") is None

        with new.working():
            new.run("job", "rerun", failed["id"], "--yes")
        assert number(server, "staging", "TABLE users") == ("nobody" if scrubs else "real")
        assert number(server, "staging", "SELECT count(*) FROM log") == 0
