"""The upgrade of a 1.5.0 instance whose settings, jobs and configuration file have the former defaults."""

import json

import psycopg
import pytest

from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import source as source
from tests.jobs.pitr.streamed import run
from tests.pgbr.postgres.client.connection.test_tls import authority as authority
from tests.pgbr.postgres.client.connection.test_tls import place as place
from tests.upgrading.instance import ACCOUNTS, installed, plans
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db]
RELEASE = "26d20bb4"
FILE = """
[storages.vault]
type = "local"
directory = "{folder}"

[databases.shop]
url = {{ env = "SHOP_URL" }}
storage = "vault"

[databases.staging]
url = {{ env = "STAGING_URL" }}

[databases.secured]
url = {{ env = "SECURED_URL" }}
ca_certificate = '''{ca}'''

[databases.explicit]
url = {{ env = "EXPLICIT_URL" }}
ca_certificate = '''{ca}'''

[schedules.nightly]
database = "shop"
cron = "30 2 29 2 *"
keep = {{ last = 2 }}
refresh = "staging"
refresh_sql = "UPDATE people SET name = 'x';"

[channels.ops]
type = "webhook"
address = {{ env = "HOOK" }}

[channels.quiet]
type = "webhook"
address = {{ env = "HOOK" }}
events = ["failed"]

[pitr.shop]
drill_cron = ""
"""


def listed(instance, kind):
    rows = map(json.loads, instance.run(kind, "list", "--json").splitlines())
    return {row["name"]: row for row in rows}


def query(url, statement):
    with psycopg.connect(url) as session:
        return session.execute(statement).fetchall()


def run_schedule(instance):
    """Take a backup, and return its refresh once that has ended."""

    def refreshes():
        jobs = map(json.loads, instance.run("job", "list", "--json").splitlines())
        return [job for job in jobs if job["kind"] == "refresh" and job["status"] in ("completed", "failed")]

    count = len(refreshes())
    instance.run("schedule", "run", "nightly")
    until(lambda: len(refreshes()) > count, "the refresh has ended", seconds=120)
    return refreshes()[0]


def test_instance_upgrades_whole_and_its_file_changes_nothing(
    check_out, empty_database, source, place, authority, tmp_path
):
    run(
        source,
        *map(ACCOUNTS.format, ("people", "repaired")),
        "CREATE DATABASE staging",
        "CREATE DATABASE crm",
    )
    staging, crm = source.superuser_url("staging"), source.superuser_url("crm")
    file, secured = tmp_path / "pgbr.toml", place.server.superuser_url("secured")
    file.write_text(FILE.format(folder=tmp_path / "vault", ca=authority.pem))
    with installed(check_out(RELEASE), empty_database(), source) as instance:
        instance.environment |= {
            "SHOP_URL": source.superuser_url("shop"),
            "STAGING_URL": staging,
            "SECURED_URL": secured,
            "EXPLICIT_URL": f"{secured}?sslmode=prefer",
            "HOOK": "http://127.0.0.1:1/hook",
        }
        instance.run("config", "apply", str(file))
        (tmp_path / "key").write_text(instance.run("storage", "encrypt", "--new-key"))
        instance.run("storage", "encrypt", "vault", f"--key-file={tmp_path / 'key'}", "--keep")
        instance.run("database", "add", "crm", "--url", crm)
        with instance.working():
            until(lambda: instance.result("pitr", "status", "shop")["windows"], "recovery works", seconds=120)
            assert run_schedule(instance)["status"] == "completed"
            backup = instance.result("backup", "shop")["id"]
            instance.run("restore", backup, "--into=crm", "--mode=replace", "--yes")
            run(source, "UPDATE repaired SET plan = 'free'")
            repair = instance.result("repair", "shop", *instance.history("repaired")[1], "--yes")["id"]
        query(crm, "SELECT setval('people_id_seq', 500)")
        replace = instance.result("restore", backup, "--into=crm", "--mode=replace", "--yes", "--no-wait")[
            "id"
        ]
        files = list((tmp_path / "vault" / "shop").iterdir())
        assert any(path.read_bytes().startswith(b"age-encryption") for path in files)

        instance.upgrade()

        schedule = listed(instance, "schedule")["nightly"]
        assert (schedule["refresh_strict"], schedule["keep_proven"]) == (True, True)
        assert (schedule["drill_days"], schedule["rerun_failed"], schedule["give_way"]) == (None, 0, False)
        channels, databases = listed(instance, "channel"), listed(instance, "database")
        assert "mass_change" in channels["ops"]["events"]
        assert channels["quiet"]["events"] == ["failed"]
        assert [databases[name]["sslmode"] for name in ("secured", "explicit", "shop")] == [
            "verify-ca",
            "",
            "",
        ]
        applied = instance.result("config", "apply", str(file), "--prune")
        assert (applied["changes"], applied["expiring"], applied["pending_deletions"]) == ([], [], [])

        instance.run("undo", repair, "--yes")
        assert plans(source, "repaired") == {"free": 100}
        with instance.working():
            instance.run("job", "wait", replace)
            # The replace was queued without advancing sequences, and keeps that meaning.
            assert query(crm, "SELECT last_value, (SELECT count(*) FROM people) FROM people_id_seq") == [
                (100, 100)
            ]
            instance.run("backup", "secured")
            instance.run("drill", backup)
            run(source, "ALTER TABLE people ADD phone text DEFAULT '555-0100'")
            assert "phone" in run_schedule(instance)["error"]
        assert query(staging, "SELECT DISTINCT to_jsonb(people) - 'id' FROM people") == [
            ({"name": "x", "plan": "pro"},)
        ]
        assert [path for path in files if not path.exists()] == []
